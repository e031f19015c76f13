"""No message shows a private key or an access key, wherever it was put."""

import json
import logging
import socket
import traceback
import zipfile
from collections import OrderedDict
from dataclasses import asdict
from pathlib import Path

import pytest

import palclient
from palclient import cli, logs, read_license_file, secrecy
from palclient.cli.output import print_error_json
from palclient.client.default_clients import get_default_client
from palclient.formats.access_key import parse_access_key
from palclient.issuing import Feature, PublisherKey, Server
from palclient.redirect.edit import ServerNameEditOptions
from palclient.redirect.registry_edit import plan_value_change
from palclient.secrecy import hide_secrets
from palclient.text.diagnostics import DiagnosticLog, Token
from palserver import cli as server_cli
from palserver.model.requests import Checkout
from tests.support.simulated.server import SimulatedServer
from tests.support.systems import IS_WINDOWS

BODY = "MC4CAQAwBQYDK2VwBCIEIAAAAAAAAAAAAAAAAthisisnotarealkeyAAAAAAAAAA"
PEM = f"-----BEGIN PRIVATE KEY-----\n{BODY}\n-----END PRIVATE KEY-----\n"
HEX, BASE64, PHRASE = "5d1e" * 8, "r8Wq2Zt5Yc1Vb7Nx4Mk9Lp3Hj6Gf0DsA", "the-design-office-key"
# Each secret, and a part of it that must not appear.
SECRETS = {"PEM": (PEM, "notarealkey"), "hex": (HEX, HEX[:12]), "Base64": (BASE64, "vb7nx4mk")}
LICENSE = "SERVER 127.0.0.1 ANY 27000\nVENDOR acme\nFEATURE A acme 1.0 permanent 1 SIGN=1\n"


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(secrecy, "_registered_keys", ())
    monkeypatch.setattr(secrecy, "_safe_names", OrderedDict())
    Path("a.lic").write_text(LICENSE)


@pytest.fixture(params=SECRETS)
def secret(request):
    return SECRETS[request.param]


@pytest.mark.parametrize(
    "call",
    [
        PublisherKey.load,
        Server.from_request,
        read_license_file,
        lambda text: Feature("A", version=text),
        lambda text: palclient.Client("27000@lic1", publisher_keys=[text]),
        lambda text: palclient.Client("27000@lic1", publisher_keys=[text.encode()]),
        lambda text: palclient.find_servername(servers=f"27000@lic1 {text}"),
        lambda text: palclient.find_servername(ini=text),
    ],
)
def test_no_traceback_has_a_key(call, secret):
    with pytest.raises(palclient.ConfigError) as raised:
        call(secret[0])
    assert secret[1] not in "".join(traceback.format_exception(raised.value)).lower()


@pytest.mark.parametrize(
    "main, command",
    [
        (cli.main, "license sign a.lic b.lic --key={}"),
        (cli.main, "license lint a.lic --json --publisher-key={}"),
        (cli.main, "license lint in.lic --json"),
        (cli.main, "license lint in.lic"),
        (cli.main, "license lint a.lic --options in.lic"),
        (cli.main, "config --json --servers={}"),
        (cli.main, "config --servers={}"),
        (cli.main, "redirect in.ini --to 27000@new --dry-run"),
        (cli.main, "redirect in.ini --to 27000@new --dry-run --json"),
        (server_cli.main, "check --state-dir . --license a.lic --server-key={}"),
        (server_cli.main, "service --state-dir . --license a.lic --access-keys={}"),
    ],
)
def test_no_command_prints_a_key(main, command, secret, capsys):
    text, part = secret
    Path("in.lic").write_text(f"{LICENSE}{text}\n")
    Path("in.ini").write_text(f"[License]\nSERVERNAME=27000@old {text.strip()[:32]}\n{text}\n")
    try:
        main([word.format(text) for word in command.split()])
    except SystemExit as end:
        assert end.code == 2  # noqa: PT017 - only some of the commands end so
    printed = "".join(capsys.readouterr())
    assert printed
    assert part not in printed.lower()


@pytest.fixture
def _no_names(monkeypatch):
    """A key that is taken for a host must not reach a name server, nor anything else."""

    def refuse(host, *_, **__):
        raise socket.gaierror(socket.EAI_NONAME, f"{host!r} is unknown")

    monkeypatch.setattr(socket, "getaddrinfo", refuse)


@pytest.mark.usefixtures("_no_names")
@pytest.mark.parametrize("key", [HEX, BODY], ids=["access key", "private key"])
@pytest.mark.parametrize(
    "line",
    [
        "SERVERNAME=27000@{}",
        "SERVERNAME=27000@lic1.invalid {}",
        "SERVERNAME=27000@lic1.invalid\nCAFILE={}",
        "SERVERNAME=27000@lic1.invalid\nPROXY=http://{}:3128",
        "SERVERNAME=27000@lic1.invalid\nTLS={}",
    ],
)
@pytest.mark.parametrize(
    "command",
    [
        "config",
        "config --json",
        "status",
        "status --json",
        "status --lmstat",
        "doctor --bundle b.zip",
        "doctor --json",
    ],
)
def test_no_report_shows_a_key_from_a_wrong_line_of_the_ini_file(command, line, key, capsys):
    Path("in.ini").write_text(f"[License]\n{line.format(key)}\n")
    cli.main([*command.split(), "--ini", "in.ini"])
    shown = "".join(capsys.readouterr())
    if "--bundle" in command:
        with zipfile.ZipFile("b.zip") as bundle:
            shown += "".join(bundle.read(name).decode() for name in bundle.namelist())
    assert shown
    assert key[-28:-8].lower() not in shown.lower()


@pytest.mark.usefixtures("_no_names")
@pytest.mark.parametrize("command", ["config", "config --json", "status", "status --json"])
def test_no_report_shows_a_key_from_a_variable_of_flexnet(command, capsys, monkeypatch):
    monkeypatch.setenv("LM_LICENSE_FILE", HEX)
    cli.main([*command.split(), "--servers", "27000@lic1.invalid"])
    shown = "".join(capsys.readouterr())
    assert "LM_LICENSE_FILE" in shown
    assert HEX not in shown


def test_no_report_shows_a_key_among_the_places_that_were_searched(capsys):
    Path("in.ini").write_text("[License]\nSERVERNAME=27000@lic1.invalid\n")
    assert cli.main(["config", "--program-dir=.", f"--ini-name={BODY}", "--ini-name=in.ini"]) == 0
    shown = capsys.readouterr().out
    assert "***: no such file" in shown
    assert BODY not in shown


def test_no_report_shows_a_key_from_an_error_of_the_system(capsys):
    print_error_json(OSError(f"cannot use {HEX}"))
    assert '"cannot use ***"' in capsys.readouterr().out


def test_no_traceback_has_a_key_among_the_places_that_were_searched(secret, monkeypatch):
    monkeypatch.setenv("PALCLIENT_INI", secret[0])
    with pytest.raises(palclient.ConfigError, match="Searched, in this order") as raised:
        palclient.find_servername()
    assert secret[1] not in "".join(traceback.format_exception(raised.value)).lower()


@pytest.mark.parametrize("key", [HEX, BODY], ids=["access key", "private key"])
@pytest.mark.parametrize("flags", ["", "--json", "--from-host other", "--from-host other --json"])
def test_a_dry_run_shows_no_key_from_behind_the_old_servers(flags, key, capsys):
    Path("in.ini").write_text(f"[License]\nSERVERNAME=27000@old ; {key}\n")
    cli.main(["redirect", "in.ini", "--to", "27000@new", "--dry-run", *flags.split()])
    shown = "".join(capsys.readouterr())
    assert "'27000@old ; ***'" in shown
    assert key not in shown


@pytest.mark.parametrize("value", ["{}", "27000@old;{}"])
def test_the_reason_for_skipping_a_registry_value_has_no_key(value):
    request = ServerNameEditOptions(
        to=palclient.parse_servername("27000@new"), from_hosts=("other",)
    )
    assert "***" in plan_value_change("value", "value", value.format(HEX), request).reason


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_a_dry_run_shows_no_key_that_was_given_for_a_file(flags, secret, capsys):
    cli.main(["redirect", "--to", "27000@new", "--dry-run", *flags, "--", secret[0]])
    shown = "".join(capsys.readouterr())
    is_invalid_name = IS_WINDOWS and "\n" in secret[0]
    assert ("failed" if is_invalid_name else "no such file") in shown
    assert secret[1] not in shown.lower()


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_show_hides_a_private_key_in_a_line_and_keeps_a_long_host_id(flags, capsys):
    text = LICENSE.replace("SIGN=1", f"HOSTID=ID_STRING={HEX} SIGN={BODY}")
    Path("in.lic").write_text(text.replace("VENDOR acme", f"VENDOR acme OPTIONS={BODY}"))
    assert cli.main(["license", "show", "in.lic", *flags]) == 0
    shown = capsys.readouterr().out
    assert HEX in shown
    assert BODY not in shown


def print_service(capsys, *flags):
    assert server_cli.main(["service", "--license", "a.lic", *flags]) == 0
    return "".join(capsys.readouterr())


@pytest.mark.parametrize("key", [PHRASE, "the-design-office-$50%"], ids=["plain", "escaped"])
@pytest.mark.parametrize("flag", ["--server-key", "--state-dir", "--listen"])
def test_a_service_unit_does_not_show_a_key_of_its_own_key_file(flag, key, capsys):
    Path("keys.txt").write_text(f"{key}\n")
    printed = print_service(capsys, "--access-keys", "keys.txt", flag, key)
    assert "keys.txt" in printed
    assert "design-office" not in printed


@pytest.mark.parametrize("key", [HEX, BASE64, f"{BASE64}/{BASE64[:11]}="])
@pytest.mark.parametrize(
    "flags",
    ["--alias {}", "--listen {}", "--etcd-prefix {}", "--state-dir {}", "--tls-key {} --tls-key k"],
)
def test_a_service_unit_does_not_show_what_looks_like_a_key(flags, key, capsys):
    printed = print_service(capsys, *flags.format(key).split())
    assert "looks like a key" in printed
    assert key[:12] not in printed


def test_a_service_unit_does_not_show_a_key_that_reads_as_a_path_of_short_names(capsys):
    key = "/".join([BASE64[:10], BASE64[10:20], BASE64[20:]])
    assert BASE64[:10] not in print_service(capsys, "--state-dir", key)


def test_a_service_unit_keeps_names_that_only_contain_a_random_part(capsys, tmp_path):
    names = f"{HEX}.example.org", f"/palserver/{HEX}", str(tmp_path / "servers" / HEX)
    flags = "--alias", names[0], "--etcd-prefix", names[1], "--state-dir", names[2]
    printed = print_service(capsys, *flags)
    assert printed.count(HEX) >= len(names)
    assert "***" not in printed


@pytest.mark.parametrize("text", [PEM, BODY])
def test_the_text_of_a_key_does_not_become_the_name_of_a_new_key(text, capsys):
    command = "license new b.lic --servers 27000@lic1 --hostids ANY --feature A=1"
    assert cli.main([*command.split(), f"--sign={text}"]) != 0
    assert "not the key itself" in capsys.readouterr().err
    assert [path.name for path in Path().iterdir() if path.is_file()] == ["a.lic"]


def test_publisher_keys_from_a_missing_variable_get_a_warning():
    with pytest.warns(RuntimeWarning, match="signatures are not verified"):
        get_default_client(palclient.Client, servers="27000@127.0.0.1", publisher_keys="").close()


def test_no_log_record_has_a_key(secret, caplog):
    with caplog.at_level(logging.INFO, "palclient"):
        logs.write("info", "asked for %r", secret[0])
    assert "asked for '***" in caplog.text
    assert secret[1] not in caplog.text.lower()


def test_a_key_in_place_of_a_feature_stays_out_of_the_servers_log_and_events(secret, tmp_path):
    name = BODY if secret[0] == PEM else secret[0]
    with SimulatedServer(tmp_path) as site:
        site.write_license("1.0 permanent 1")
        holder = {"user": "ann", "host": "pc"}
        site.start().request(Checkout(id="a", feature=name, version="1", count=1, holder=holder))
        assert 'DENIED: "***" ann@pc' in site.read_debug_log()
    stored = [path.read_bytes() for path in site.settings.state_dir.rglob("*") if path.is_file()]
    assert not any(name.encode() in content for content in stored)


def test_the_servers_log_hides_a_key_also_in_a_traceback(secret, tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 1") as site:
        site.start()
        logging.getLogger("palserver").error("It failed.", exc_info=ValueError(secret[0]))
        logged = site.read_debug_log()
    assert "ValueError: ***" in logged
    assert secret[1] not in logged.lower()


def test_a_preview_hides_a_key_in_a_license_line_or_a_rule(tmp_path):
    parse_access_key(PHRASE)
    with SimulatedServer(tmp_path, "1.0 permanent 1") as site:
        site.start().write_license(f"1.0 permanent 1 NOTICE={PHRASE}")
        site.options.write_text(f"EXCLUDE F USER {PHRASE}\n")
        changes = site.run(site.admin.reread(preview=True))["changes"]
        assert "F: the new line has NOTICE=***." in changes
        assert PHRASE not in str(asdict(site.admin.file_monitor.disk_config))


def test_the_advice_and_the_path_of_an_error_hide_a_key():
    error = palclient.ConfigError("It is wrong.", advice=f"Did you mean {HEX}?", path=PEM)
    assert error.advice == "Did you mean ***?"
    assert error.path.strip() == "***"


def test_a_finding_in_a_file_hides_a_key():
    log = DiagnosticLog()
    log.warning(Token(line=1), f"{HEX} is unknown.", f"Remove {HEX}")
    assert [(e.message, e.advice) for e in log.warnings] == [("*** is unknown.", "Remove ***")]


def test_a_key_in_force_is_hidden_whatever_its_form(monkeypatch):
    assert hide_secrets(PHRASE) == PHRASE
    parse_access_key(PHRASE)
    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", "the-other-office-key")
    assert hide_secrets(f"{PHRASE}, the-other-office-key") == "***, ***"


def test_a_private_key_in_a_license_is_not_passed_on():
    read = read_license_file((PEM + LICENSE).encode())
    assert read.text == "\n\n\n" + LICENSE
    assert [each.message for each in read.problems] == ["The file contains a private key."]


@pytest.mark.parametrize(
    "text",
    [
        f"KEY={HEX * 2} SN={HEX} SIGN=ed25519:{HEX * 2}:{HEX * 4}",
        f"/tmp/{HEX}/{HEX}.json",  # noqa: S108 - only a text
        "C:\\Users\\AnnMiller\\AppData\\Local\\AcmeDesignSuite2027\\License.lic",
        "/home/ann/Projects/MyProduct2027/build-x86_64/ProfessionalEdition2027",
        "27000@license-server-01.eu-west-1.example.com 3f9c0a7b-e41d-48c2-aa90-b7e35d1f4c88",
        "It lacks the line -----BEGIN PRIVATE KEY-----.",
    ],
)
def test_names_paths_and_public_keys_stay(text):
    assert hide_secrets(text) == text


@pytest.mark.usefixtures("_no_names")
def test_init_does_not_show_a_key_that_was_given_for_the_name(capsys):
    assert server_cli.main(["init", "site", "--name", HEX]) == 0
    shown = "".join(capsys.readouterr())
    assert "27000@***" in shown
    assert HEX not in shown


@pytest.mark.usefixtures("_no_names")
@pytest.mark.parametrize(
    "server",
    [
        "27000@EuW1PrdLicSrv01a-Node2b",
        "27000@DcFra2Rack4Slot7bLic01x",
        "27000@prd01lic02euw1node2b3rack4",
        "27000@UsE2LicSrv03bRackA7n1Slot4cNode9d.example.com",
        "@EuW1PrdLicSrv01a-Node2b-RackA7-Slot3c",
    ],
)
@pytest.mark.parametrize("command", ["config", "config --json", "status", "doctor --json"])
def test_a_valid_server_name_stays(command, server, capsys):
    host = server.partition("@")[2]
    assert "***" in hide_secrets(host), "it looks like a key"
    cli.main([*command.split(), "--servers", server])
    shown = "".join(capsys.readouterr())
    assert host in shown
    assert "***" not in shown


def test_a_server_with_a_port_stays_in_a_text_of_another_process():
    text = "The master is 27000@EuW1PrdLicSrv01a-Node2b."
    assert hide_secrets(f"{text} {BASE64}") == f"{text} ***"


@pytest.mark.parametrize("value", [f"27000@{BASE64}", BASE64[8:], f"{BASE64}-{BASE64[:10]}"])
def test_a_key_that_is_a_valid_server_name_stays_hidden(value, capsys):
    assert cli.main(["config", "--json", "--servers", value]) == 0
    assert BASE64[8:20].lower() not in capsys.readouterr().out.lower()


def test_a_key_in_force_stays_hidden_as_a_server_or_a_file():
    Path(PHRASE).write_text("[License]\nSERVERNAME=27000@lic1\n")
    palclient.find_servername(ini=PHRASE, access_key=PHRASE)
    palclient.parse_servername(f"27000@{PHRASE}")
    assert hide_secrets(f"{PHRASE} 27000@{PHRASE}") == "*** 27000@***"


@pytest.mark.parametrize("name", ["SolidPro3D_V2R1_x64_Win10", "V2R1/x64/Win10a/B3c4D/e5F6", HEX])
def test_an_existing_path_stays(name, tmp_path, capsys):
    folder = tmp_path / "Program Files" / name
    folder.mkdir(parents=True)
    (tmp_path / "ca" / f"{BASE64}x").mkdir(parents=True)
    ca_file = tmp_path / "ca" / f"{BASE64}x" / "missing.pem"
    (folder / "palclient.ini").write_text(f"[License]\nSERVERNAME=1@a\nCAFILE={ca_file}\n")
    assert cli.main(["config", "--json", "--program-dir", str(folder)]) == 0
    shown = capsys.readouterr().out
    assert "***" not in shown
    assert json.loads(shown)["source"].endswith(str(folder / "palclient.ini"))


def test_of_a_missing_file_only_the_existing_folder_stays(tmp_path):
    (folder := tmp_path / "SolidPro3D_V2R1_x64_Win10").mkdir()
    with pytest.raises(palclient.IniError) as raised:
        palclient.find_servername(ini=folder / BASE64)
    assert raised.value.message.startswith(f"{folder / '***'}: cannot be read")


@pytest.mark.parametrize(
    "line, stays",
    [
        (f"InstallId={HEX}", True),
        (f"  Build Id = {BASE64}", True),
        (f"RegistryKey={BASE64}", True),
        ("[SolidPro3D_V2R1_x64_Win10]", True),
        (f"InstallId={BODY}", False),
        (f"LICENSE_ACCESS_KEY={HEX}", False),
        (f"LICENSE_ACCES_KEY={HEX}", False),
        (f"Key = {HEX}", False),
        (f"CAFILE={HEX}", False),
        (f"; old={HEX}", False),
        (f"{BASE64}==", False),
    ],
)
def test_a_diff_shows_the_line_of_another_program(line, stays):
    Path("in.ini").write_text(f"[License]\nSERVERNAME=27000@old\n{line}\n")
    diff = palclient.plan_redirect("in.ini", to="27000@EuW1PrdLicSrv01a-Node2b").diff()
    assert "+SERVERNAME=27000@EuW1PrdLicSrv01a-Node2b" in diff
    assert (line in diff) == stays
    assert ("***" in diff) == (not stays)
