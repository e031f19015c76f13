"""Output, logs and errors redact private keys and access keys, wherever they were pasted."""

import json
import logging
import socket
import traceback
import zipfile
from collections import OrderedDict
from dataclasses import asdict
from pathlib import Path
from typing import NamedTuple

import pytest

import palclient
from palclient import cli, read_license_file
from palclient.cli.output import print_error_json
from palclient.client.default_clients import get_default_client
from palclient.formats.access_key import parse_access_key
from palclient.issuing import Feature, PublisherKey, Server
from palclient.messages import logs, secrecy
from palclient.messages.secrecy import hide_secrets
from palclient.redirect.edit import ServerNameEditOptions
from palclient.redirect.hosts import HostFilter
from palclient.redirect.registry_edit import plan_value_change
from palclient.text.diagnostics import DiagnosticLog, Token
from palserver import cli as server_cli
from palserver.model.requests import Checkout
from tests.support.simulated.server import SimulatedServer
from tests.support.systems import IS_WINDOWS

PRIVATE_KEY_BODY = "MC4CAQAwBQYDK2VwBCIEIAAAAAAAAAAAAAAAAthisisnotarealkeyAAAAAAAAAA"
PRIVATE_KEY_PEM = f"-----BEGIN PRIVATE KEY-----\n{PRIVATE_KEY_BODY}\n-----END PRIVATE KEY-----\n"
HEX_KEY = "5d1e" * 8
BASE64_KEY = "r8Wq2Zt5Yc1Vb7Nx4Mk9Lp3Hj6Gf0DsA"
MEMORABLE_KEY = "the-design-office-key"


class SampleSecret(NamedTuple):
    """A key, and a lowercase fragment of it that reveals a leak."""

    text: str
    fragment: str


SECRETS = {
    "PEM": SampleSecret(PRIVATE_KEY_PEM, "notarealkey"),
    "hex": SampleSecret(HEX_KEY, HEX_KEY[:12]),
    "Base64": SampleSecret(BASE64_KEY, "vb7nx4mk"),
}
LICENSE = "SERVER 127.0.0.1 ANY 27000\nVENDOR acme\nFEATURE A acme 1.0 permanent 1 SIGN=1\n"


@pytest.fixture(autouse=True)
def _isolate_redaction_state(tmp_path, monkeypatch):
    """Run each test in a directory with a license file, with no keys or safe names registered."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(secrecy, "_registered_keys", ())
    monkeypatch.setattr(secrecy, "_safe_names", OrderedDict())
    Path("a.lic").write_text(LICENSE)


@pytest.fixture(params=SECRETS)
def secret(request):
    """Return a sample key in each format: PEM, hexadecimal and Base64."""
    return SECRETS[request.param]


@pytest.mark.parametrize(
    "api_function",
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
def test_traceback_redacts_key_passed_as_wrong_argument(api_function, secret):
    with pytest.raises(palclient.ConfigError) as raised:
        api_function(secret.text)
    assert secret.fragment not in "".join(traceback.format_exception(raised.value)).lower()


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
def test_commands_redact_key_in_flag_or_input_file(main, command, secret, capsys):
    """A key that is pasted into a flag (``{}``), a license or an INI file is never printed."""
    text, fragment = secret
    Path("in.lic").write_text(f"{LICENSE}{text}\n")
    Path("in.ini").write_text(f"[License]\nSERVERNAME=27000@old {text.strip()[:32]}\n{text}\n")

    try:
        main([word.format(text) for word in command.split()])
    except SystemExit as exit_error:
        assert exit_error.code == 2  # noqa: PT017 - only some commands raise SystemExit

    output = "".join(capsys.readouterr())
    assert output
    assert fragment not in output.lower()


@pytest.fixture
def _block_dns(monkeypatch):
    """Fail all DNS lookups, so that a key mistaken for a host name never leaves the process."""

    def failing_getaddrinfo(host, *_, **__):
        raise socket.gaierror(socket.EAI_NONAME, f"{host!r} is unknown")

    monkeypatch.setattr(socket, "getaddrinfo", failing_getaddrinfo)


@pytest.mark.usefixtures("_block_dns")
@pytest.mark.parametrize("key", [HEX_KEY, PRIVATE_KEY_BODY], ids=["access key", "private key"])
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
def test_reports_redact_key_in_wrong_ini_setting(command, line, key, capsys):
    Path("in.ini").write_text(f"[License]\n{line.format(key)}\n")
    cli.main([*command.split(), "--ini", "in.ini"])
    output = "".join(capsys.readouterr())
    if "--bundle" in command:
        with zipfile.ZipFile("b.zip") as bundle:
            output += "".join(bundle.read(name).decode() for name in bundle.namelist())
    assert output
    assert key[-28:-8].lower() not in output.lower()


@pytest.mark.usefixtures("_block_dns")
@pytest.mark.parametrize("command", ["config", "config --json", "status", "status --json"])
def test_reports_redact_key_in_lm_license_file_variable(command, capsys, monkeypatch):
    monkeypatch.setenv("LM_LICENSE_FILE", HEX_KEY)
    cli.main([*command.split(), "--servers", "27000@lic1.invalid"])
    output = "".join(capsys.readouterr())
    assert "LM_LICENSE_FILE" in output
    assert HEX_KEY not in output


def test_config_command_redacts_key_in_searched_paths(capsys):
    Path("in.ini").write_text("[License]\nSERVERNAME=27000@lic1.invalid\n")
    assert (
        cli.main(
            ["config", "--program-dir=.", f"--ini-name={PRIVATE_KEY_BODY}", "--ini-name=in.ini"]
        )
        == 0
    )
    output = capsys.readouterr().out
    assert "***: no such file" in output
    assert PRIVATE_KEY_BODY not in output


def test_json_error_redacts_key_in_oserror(capsys):
    print_error_json(OSError(f"cannot use {HEX_KEY}"))
    assert '"cannot use ***"' in capsys.readouterr().out


def test_traceback_redacts_key_in_searched_paths(secret, monkeypatch):
    monkeypatch.setenv("PALCLIENT_INI", secret.text)
    with pytest.raises(palclient.ConfigError, match="Searched, in this order") as raised:
        palclient.find_servername()
    assert secret.fragment not in "".join(traceback.format_exception(raised.value)).lower()


@pytest.mark.parametrize("key", [HEX_KEY, PRIVATE_KEY_BODY], ids=["access key", "private key"])
@pytest.mark.parametrize("flags", ["", "--json", "--from-host other", "--from-host other --json"])
def test_redirect_dry_run_redacts_key_in_old_servername(flags, key, capsys):
    Path("in.ini").write_text(f"[License]\nSERVERNAME=27000@old ; {key}\n")
    cli.main(["redirect", "in.ini", "--to", "27000@new", "--dry-run", *flags.split()])
    output = "".join(capsys.readouterr())
    assert "'27000@old ; ***'" in output
    assert key not in output


@pytest.mark.parametrize("value", ["{}", "27000@old;{}"])
def test_registry_redirect_redacts_key_in_skip_reason(value):
    """The value is skipped because it does not match ``from_hosts``, and the reason quotes it."""
    options = ServerNameEditOptions(
        to=palclient.parse_servername("27000@new"), from_hosts=(HostFilter("other"),)
    )
    assert "***" in plan_value_change("value", "value", value.format(HEX_KEY), options).reason


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_redirect_dry_run_redacts_key_passed_as_path(flags, secret, capsys):
    cli.main(["redirect", "--to", "27000@new", "--dry-run", *flags, "--", secret.text])
    output = "".join(capsys.readouterr())
    is_invalid_name = IS_WINDOWS and "\n" in secret.text
    assert ("failed" if is_invalid_name else "no such file") in output
    assert secret.fragment not in output.lower()


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_license_show_redacts_private_key_but_not_key_like_hostid(flags, capsys):
    text = LICENSE.replace("SIGN=1", f"HOSTID=ID_STRING={HEX_KEY} SIGN={PRIVATE_KEY_BODY}")
    Path("in.lic").write_text(
        text.replace("VENDOR acme", f"VENDOR acme OPTIONS={PRIVATE_KEY_BODY}")
    )
    assert cli.main(["license", "show", "in.lic", *flags]) == 0
    output = capsys.readouterr().out
    assert HEX_KEY in output
    assert PRIVATE_KEY_BODY not in output


def run_service_command(capsys, *flags):
    """Run ``palserver service``, which prints a service unit; return stdout and stderr."""
    assert server_cli.main(["service", "--license", "a.lic", *flags]) == 0
    return "".join(capsys.readouterr())


@pytest.mark.parametrize("key", [MEMORABLE_KEY, "the-design-office-$50%"], ids=["plain", "escaped"])
@pytest.mark.parametrize("flag", ["--server-key", "--state-dir", "--listen"])
@pytest.mark.usefixtures("plain_unit_program")
def test_service_unit_redacts_key_listed_in_access_keys_file(flag, key, capsys):
    Path("keys.txt").write_text(f"{key}\n")
    output = run_service_command(capsys, "--access-keys", "keys.txt", flag, key)
    assert "keys.txt" in output
    assert "design-office" not in output


@pytest.mark.parametrize("key", [HEX_KEY, BASE64_KEY, f"{BASE64_KEY}/{BASE64_KEY[:11]}="])
@pytest.mark.parametrize(
    "flags",
    ["--alias {}", "--listen {}", "--etcd-prefix {}", "--state-dir {}", "--tls-key {} --tls-key k"],
)
@pytest.mark.usefixtures("plain_unit_program")
def test_service_unit_redacts_key_like_flag_value(flags, key, capsys):
    output = run_service_command(capsys, *flags.format(key).split())
    assert "looks like a key" in output
    assert key[:12] not in output


@pytest.mark.usefixtures("plain_unit_program")
def test_service_unit_redacts_base64_key_with_slashes(capsys):
    """Slashes make a Base64 key look like a path of short, harmless names."""
    key = "/".join([BASE64_KEY[:10], BASE64_KEY[10:20], BASE64_KEY[20:]])
    assert BASE64_KEY[:10] not in run_service_command(capsys, "--state-dir", key)


@pytest.mark.usefixtures("plain_unit_program")
def test_service_unit_shows_names_with_key_like_component(capsys, tmp_path):
    names = f"{HEX_KEY}.example.org", f"/palserver/{HEX_KEY}", str(tmp_path / "servers" / HEX_KEY)
    flags = "--alias", names[0], "--etcd-prefix", names[1], "--state-dir", names[2]
    output = run_service_command(capsys, *flags)
    assert output.count(HEX_KEY) >= len(names)
    assert "***" not in output


@pytest.mark.parametrize("text", [PRIVATE_KEY_PEM, PRIVATE_KEY_BODY])
def test_license_new_rejects_key_text_as_key_path(text, capsys):
    command = "license new b.lic --servers 27000@lic1 --hostids ANY --feature A=1"
    assert cli.main([*command.split(), f"--sign={text}"]) != 0
    assert "not the key itself" in capsys.readouterr().err

    # a.lic existed before.
    assert [path.name for path in Path().iterdir() if path.is_file()] == ["a.lic"]


@pytest.mark.parametrize("name", ["publisher_keys", "license_file"])
def test_empty_string_argument_is_rejected(name):
    """An empty string is typically the result of an unset environment variable."""
    with pytest.raises(palclient.ConfigError, match=f"{name} must be a"):
        get_default_client(palclient.Client, servers="27000@127.0.0.1", **{name: ""})


def test_client_log_redacts_key(secret, caplog):
    with caplog.at_level(logging.INFO, "palclient"):
        logs.write("info", "asked for %r", secret.text)
    assert "asked for '***" in caplog.text
    assert secret.fragment not in caplog.text.lower()


def test_key_sent_as_feature_name_is_not_logged_or_stored(secret, tmp_path):
    # A PEM key has several lines, so send only its body.
    name = PRIVATE_KEY_BODY if secret.text == PRIVATE_KEY_PEM else secret.text
    with SimulatedServer(tmp_path) as server:
        server.write_license("1.0 permanent 1")
        holder = {"user": "ann", "host": "pc"}
        server.start().request(Checkout(id="a", feature=name, version="1", count=1, holder=holder))
        assert 'DENIED: "***" ann@pc' in server.read_debug_log()
    state_files = [
        path.read_bytes() for path in server.settings.state_dir.rglob("*") if path.is_file()
    ]
    assert not any(name.encode() in content for content in state_files)


def test_server_log_redacts_key_in_traceback(secret, tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 1") as server:
        server.start()
        logging.getLogger("palserver").error("It failed.", exc_info=ValueError(secret.text))
        log_text = server.read_debug_log()
    assert "ValueError: ***" in log_text
    assert secret.fragment not in log_text.lower()


def test_reread_preview_redacts_key_in_license_and_options(tmp_path):
    # Parsing an access key registers it for redaction.
    parse_access_key(MEMORABLE_KEY)
    with SimulatedServer(tmp_path, "1.0 permanent 1") as server:
        server.start().write_license(f"1.0 permanent 1 NOTICE={MEMORABLE_KEY}")
        server.options.write_text(f"EXCLUDE F USER {MEMORABLE_KEY}\n")
        changes = server.run(server.admin.reread(preview=True))["changes"]
        assert "F: the new line has NOTICE=***." in changes
        assert MEMORABLE_KEY not in str(asdict(server.admin.file_monitor.disk_config))


def test_error_advice_and_path_redact_key():
    error = palclient.ConfigError(
        "It is wrong.", advice=f"Did you mean {HEX_KEY}?", path=PRIVATE_KEY_PEM
    )
    assert error.advice == "Did you mean ***?"
    assert error.path.strip() == "***"


def test_file_diagnostic_redacts_key():
    log = DiagnosticLog()
    log.warning(Token(line=1), f"{HEX_KEY} is unknown.", f"Remove {HEX_KEY}")
    assert [(warning.message, warning.advice) for warning in log.warnings] == [
        ("*** is unknown.", "Remove ***")
    ]


def test_passphrase_is_redacted_once_used_as_access_key(monkeypatch):
    """A passphrase does not look random, so it must be parsed or set in the environment first."""
    assert hide_secrets(MEMORABLE_KEY) == MEMORABLE_KEY
    parse_access_key(MEMORABLE_KEY)
    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", "the-other-office-key")
    assert hide_secrets(f"{MEMORABLE_KEY}, the-other-office-key") == "***, ***"


def test_private_key_is_stripped_from_license_text():
    license_file = read_license_file((PRIVATE_KEY_PEM + LICENSE).encode())
    assert license_file.text == "\n\n\n" + LICENSE
    assert [problem.message for problem in license_file.problems] == [
        "The file contains a private key."
    ]


@pytest.mark.parametrize(
    "text",
    [
        f"KEY={HEX_KEY * 2} SN={HEX_KEY} SIGN=ed25519:{HEX_KEY * 2}:{HEX_KEY * 4}",
        f"/tmp/{HEX_KEY}/{HEX_KEY}.json",  # noqa: S108 - only a text
        "C:\\Users\\AnnMiller\\AppData\\Local\\AcmeDesignSuite2027\\License.lic",
        "/home/ann/Projects/MyProduct2027/build-x86_64/ProfessionalEdition2027",
        "27000@license-server-01.eu-west-1.example.com 3f9c0a7b-e41d-48c2-aa90-b7e35d1f4c88",
        "It lacks the line -----BEGIN PRIVATE KEY-----.",
    ],
)
def test_names_paths_and_public_keys_are_not_redacted(text):
    assert hide_secrets(text) == text


@pytest.mark.usefixtures("_block_dns")
def test_server_init_redacts_key_passed_as_name(capsys):
    assert server_cli.main(["init", "site", "--name", HEX_KEY]) == 0
    output = "".join(capsys.readouterr())
    assert "27000@***" in output
    assert HEX_KEY not in output


@pytest.mark.usefixtures("_block_dns")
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
def test_random_looking_server_name_is_not_redacted(command, server, capsys):
    host = server.partition("@")[2]
    assert "***" in hide_secrets(host), "it looks like a key"
    cli.main([*command.split(), "--servers", server])
    output = "".join(capsys.readouterr())
    assert host in output
    assert "***" not in output


def test_port_at_host_is_not_redacted_even_if_never_configured():
    """Text from another process can name a random-looking server that this one has not seen."""
    text = "The master is 27000@EuW1PrdLicSrv01a-Node2b."
    assert hide_secrets(f"{text} {BASE64_KEY}") == f"{text} ***"


@pytest.mark.parametrize(
    "value", [f"27000@{BASE64_KEY}", BASE64_KEY[8:], f"{BASE64_KEY}-{BASE64_KEY[:10]}"]
)
def test_key_is_redacted_even_if_it_parses_as_servername(value, capsys):
    assert cli.main(["config", "--json", "--servers", value]) == 0
    assert BASE64_KEY[8:20].lower() not in capsys.readouterr().out.lower()


def test_access_key_is_redacted_even_if_also_host_or_file_name():
    Path(MEMORABLE_KEY).write_text("[License]\nSERVERNAME=27000@lic1\n")
    palclient.find_servername(ini=MEMORABLE_KEY, access_key=MEMORABLE_KEY)
    palclient.parse_servername(f"27000@{MEMORABLE_KEY}")
    assert hide_secrets(f"{MEMORABLE_KEY} 27000@{MEMORABLE_KEY}") == "*** 27000@***"


@pytest.mark.parametrize(
    "name", ["SolidPro3D_V2R1_x64_Win10", "V2R1/x64/Win10a/B3c4D/e5F6", HEX_KEY]
)
def test_existing_directory_with_key_like_name_is_not_redacted(name, tmp_path, capsys):
    """The application's directory and that of a missing CA file exist, and look like keys."""
    directory = tmp_path / "Program Files" / name
    directory.mkdir(parents=True)
    (tmp_path / "ca" / f"{BASE64_KEY}x").mkdir(parents=True)
    ca_file = tmp_path / "ca" / f"{BASE64_KEY}x" / "missing.pem"
    (directory / "palclient.ini").write_text(f"[License]\nSERVERNAME=1@a\nCAFILE={ca_file}\n")

    assert cli.main(["config", "--json", "--program-dir", str(directory)]) == 0
    output = capsys.readouterr().out
    assert "***" not in output
    assert json.loads(output)["source"].endswith(str(directory / "palclient.ini"))


def test_missing_path_redacts_key_but_not_existing_directory(tmp_path):
    (directory := tmp_path / "SolidPro3D_V2R1_x64_Win10").mkdir()
    with pytest.raises(palclient.IniError) as raised:
        palclient.find_servername(ini=directory / BASE64_KEY)
    assert raised.value.message.startswith(f"{directory / '***'}: cannot be read")


@pytest.mark.parametrize(
    "line, is_visible",
    [
        (f"InstallId={HEX_KEY}", True),
        (f"  Build Id = {BASE64_KEY}", True),
        (f"RegistryKey={BASE64_KEY}", True),
        ("[SolidPro3D_V2R1_x64_Win10]", True),
        (f"InstallId={PRIVATE_KEY_BODY}", False),
        (f"LICENSE_ACCESS_KEY={HEX_KEY}", False),
        (f"LICENSE_ACCES_KEY={HEX_KEY}", False),
        (f"Key = {HEX_KEY}", False),
        (f"CAFILE={HEX_KEY}", False),
        (f"; old={HEX_KEY}", False),
        (f"{BASE64_KEY}==", False),
    ],
)
def test_redirect_diff_redacts_keys_but_not_unrelated_settings(line, is_visible):
    """Other programs' settings in the INI file, such as ``InstallId``, can look like keys."""
    Path("in.ini").write_text(f"[License]\nSERVERNAME=27000@old\n{line}\n")
    diff = palclient.plan_redirect("in.ini", to="27000@EuW1PrdLicSrv01a-Node2b").diff()
    assert "+SERVERNAME=27000@EuW1PrdLicSrv01a-Node2b" in diff
    assert (line in diff) == is_visible
    assert ("***" in diff) == (not is_visible)


@pytest.mark.parametrize(
    "key",
    [
        "-----BEGIN RSA PRIVATE KEY-----\n" + "A" * 64,
        "MC4CAQAwBQYDK2Vw" + "A" * 48,
        "LS0tLS1CRUdJTiBQUklWQVRF" + "A" * 48,
        r"0.\x02\x01\x000\x05\x06\x03+ep\x04AAAA",
    ],
    ids=["pem", "without header", "encoded twice", "repr"],
)
def test_each_form_of_private_key_is_hidden_without_guessing(key):
    assert hide_secrets(f"got {key}", guesses=False) == "got ***"
