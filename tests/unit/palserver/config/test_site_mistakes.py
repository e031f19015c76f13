"""A slip in the settings or the files is named, in the words that the site uses."""

import json
import socket
from dataclasses import replace

import pytest
import trustme

from palclient import ConfigError, secrecy
from palclient.platforms.ownership import get_current_account
from palserver import cli
from palserver.cli import service_settings
from palserver.config.host import machine
from palserver.config.message_context import replace_flags_with_ini_keys
from palserver.process import LicenseServer, load_server_files
from tests.support.privileges import as_nobody, unprivileged_directory
from tests.support.processes.console import ConsoleClient
from tests.support.processes.servers import HOST, ServerProcess
from tests.support.simulated.configured_server import (
    ACCESS_KEY,
    poll_file_warnings,
    settings_from_flags,
    write_settings,
)
from tests.support.simulated.server import SimulatedServer
from tests.support.systems import needs_linux, skip_on_wine


@pytest.fixture(autouse=True)
def _no_name_lookups(monkeypatch):
    monkeypatch.setattr(
        machine, "resolve_local_addresses", lambda host: [host] * host.startswith("127.")
    )


@pytest.fixture
def ini(tmp_path):
    return tmp_path / "palserver.ini"


@pytest.fixture
def site(ini):
    with SimulatedServer(ini.parent, "1.0 permanent 5") as made:
        yield made


def start(site, *lines, flags=()):
    ini = write_settings(site.license.with_name("palserver.ini"), *lines)
    site.settings = settings_from_flags("--config", ini, *flags)
    return site.start()


def said_by(site, command):
    """Return the warnings of a running server's ``check`` or ``reread``."""
    asked = site.admin.check([], load_server_files) if command == "check" else site.admin.reread()
    return " ".join(site.run(asked)["warnings"])


@pytest.fixture
def check(site, capsys):
    """Return the exit code of ``check`` without a server, and its warnings or its error."""

    def check(*lines):
        ini = site.license.with_name("palserver.ini")
        state = [] if any("state-dir" in each for each in lines) else ["state-dir = state"]
        code = cli.main(["check", "--json", "--config", str(write_settings(ini, *state, *lines))])
        result = json.loads(capsys.readouterr().out)
        return code, [result["error"], result["advice"]] if code else result["warnings"]

    return check


def certify(ini, *names):
    issued = trustme.CA().issue_cert(*names)
    issued.private_key_and_cert_chain_pem.write_to_path(ini.with_name("tls.pem"))


def test_the_certificate_of_another_server_is_warned_of_and_gives_way_to_the_right_one(site, ini):
    certify(ini, "lic2.example")
    start(site, "state-dir = state", "tls-cert = tls.pem").advance(100)
    [warning] = site.warnings("certificate")
    assert f"does not cover {HOST}" in warning
    assert "covers lic2.example" in warning
    certify(ini, "lic3.example")
    with pytest.raises(ConfigError, match="previous one covered lic2"):
        site.run(site.admin.reread())
    certify(ini, HOST)
    assert site.run(site.admin.check([], load_server_files))["problems"] == []
    site.run(site.admin.reread())
    assert site.warnings("certificate") == []


def test_a_certificate_for_an_alias_does_not_give_way_to_one_without_that_name(site, ini):
    certify(ini, "*.corp.example")
    start(site, "state-dir = state", "tls-cert = tls.pem", "alias = Lic.Corp.Example.")
    assert site.warnings("certificate") == []
    certify(ini, HOST)
    with pytest.raises(ConfigError, match="All connections would fail"):
        site.run(site.admin.reread())


def test_a_service_says_that_its_flag_outranks_a_new_state_dir(site, ini):
    start(site, flags=["--state-dir", site.settings.state_dir])
    assert site.warnings("flags") == []
    write_settings(ini, "state-dir = moved")
    poll_file_warnings(site)
    assert "service --install" in site.warnings("flags")[0]
    site.stop()
    start(site, "state-dir = moved", flags=["--state-dir", site.settings.state_dir])
    [warning] = site.warnings("flags")
    assert "service --install" in warning
    assert warning in site.read_debug_log()
    assert said_by(site, "check").count("has no effect") == 1


def test_the_log_of_a_start_names_each_key_that_a_flag_outranks(site):
    start(site, "state-dir = state", "ttl = 50", flags=["--ttl", 60])
    assert "palserver.ini has no effect" in site.read_debug_log()


@pytest.mark.parametrize(
    "folder",
    [
        "license.dat",
        "license.dat/a/b",
        pytest.param("x" * 300, marks=skip_on_wine("it reports an overlong name as missing")),
        pytest.param("/proc/a", marks=needs_linux("it")),
    ],
    ids=["file", "in a file", "long", "proc"],
)
def test_a_state_folder_that_cannot_be_made_is_named(site, ini, check, folder):
    code, warnings = check(f"state-dir = {folder}")
    assert code == 0
    assert "would fail to start" in warnings[0]
    start(site, "state-dir = state")
    write_settings(ini, f"state-dir = {folder}")
    for command in "check", "reread":
        assert f"{get_current_account()} cannot create or write" in said_by(site, command)


def test_check_leaves_no_trace_of_a_state_folder_that_can_be_made(ini, check):
    assert check("state-dir = new/seats") == check("state-dir = state") == (0, [])
    names = {each.name for each in ini.parent.rglob("*")}
    assert names == {"license.dat", "palserver.ini", "state"}


@pytest.mark.parametrize(
    "value, words",
    [
        ("~/seats", "not expanded"),
        ("~ann/seats", "not expanded"),
        ("$HOME/seats", "not expanded"),
        ("data/${USER}", "not expanded"),
        (r"%ProgramData%\seats", "not expanded"),
        ("seatsaccess-keys = keys.txt", "its own line"),
    ],
)
def test_a_state_folder_with_an_odd_name_is_warned_of_and_kept(site, ini, check, value, words):
    code, [warning] = check(f"state-dir = {value}")
    assert code == 0
    assert words in warning
    assert settings_from_flags("--config", ini).state_dir == ini.parent / value
    start(site, "state-dir = state")
    write_settings(ini, f"state-dir = {value}")
    assert warning in said_by(site, "reread")


@pytest.mark.parametrize("value", ["100%", "SEATS~1", "C$/seats", "a=b"])
def test_an_ordinary_state_folder_gets_no_warning(check, value):
    assert check(f"state-dir = {value}") == (0, [])


@pytest.mark.parametrize(
    "value, words",
    [
        ("a.exampleaccess-keys = keys.txt", ["="]),
        ("a.examplettl=9", ["a.examplettl=9"]),
        ("https://a.example/", ["https://a.example/"]),
        ("https://ann:secret@a.example", ["https://***@a.example"]),
        (f"a.exampleaccess-keys={ACCESS_KEY}", ["a.exampleaccess-keys=***"]),
        ("a.example; b.example:27000 *.example", ["a.example;", "b.example:27000", "*.example"]),
        ("lic_1, LIC.example. 192.0.2.7 2001:db8::7 [::1]", []),
    ],
)
def test_each_alias_that_is_no_host_name_is_warned_of(check, monkeypatch, value, words):
    monkeypatch.setattr(secrecy, "_registered_keys", ())  # other tests have read this access key
    code, warnings = check(f"alias = {value}")
    assert code == 0
    assert [each.split('"')[1] for each in warnings] == words


@pytest.mark.parametrize(
    "line, words",
    [
        ("port = 27001", "listen = HOST:PORT"),
        ("tcp-port = 27001", "listen = HOST:PORT"),
        ("host = lic1", "SERVER line"),
        ("etcd-prot = 2479", "mean etcd-port?"),
        ("listen = 27001", "listen in palserver.ini must be HOST or HOST:PORT"),
        ("listen = :27001", "0.0.0.0:27001"),
        ("listen = 27001@lic1", "0.0.0.0:27001"),
    ],
)
def test_a_port_in_the_wrong_place_or_form_gets_the_right_one(check, line, words):
    code, (_, advice) = check(line)
    assert code == 2
    assert words in advice
    assert "listen =" not in line or "SERVER line" not in advice


@pytest.mark.usefixtures("site")
def test_a_taken_port_of_the_setting_is_not_blamed_on_the_server_line(ini):
    with socket.create_server((HOST, 0)) as taken:
        write_settings(ini, "state-dir = state", f"listen = {HOST}:{taken.getsockname()[1]}")
        with pytest.raises(ConfigError, match="change the port in listen in"):
            LicenseServer(settings_from_flags("--config", ini)).run()


def test_warnings_name_the_key_in_the_file(site, ini, check, capsys):
    ini.with_name("keys.txt").write_text(ACCESS_KEY)
    lines = "state-dir = state", "access-keys = keys.txt", "allow-plain = yes"
    warnings = check(*lines)[1]
    assert [each.endswith("Add tls-cert in palserver.ini.") for each in warnings] == [True, True]
    service_settings.print_config_warnings(load_server_files(settings_from_flags("--config", ini)))
    assert warnings[1] in capsys.readouterr().err
    start(site, *lines)
    assert site.warnings("access-keys") + site.warnings("plain") == warnings
    assert said_by(site, "reread") == said_by(site, "check") == " ".join(warnings)
    assert "--" not in site.read_debug_log()


def test_only_flags_that_the_file_decides_become_keys(ini):
    settings = settings_from_flags("--config", write_settings(ini), "--state-dir", ini.parent)
    kept = "Add --force or --state-dir, or run `palserver check --ttl 5`."
    assert replace_flags_with_ini_keys(kept, settings) == kept
    assert (
        replace_flags_with_ini_keys("Set --ttl 900.", settings) == "Set ttl = 900 in palserver.ini."
    )
    assert (
        replace_flags_with_ini_keys("Set --ttl 900.", replace(settings, config=None))
        == "Set --ttl 900."
    )


@needs_linux("accounts")
def test_an_order_that_the_account_cannot_read_is_named_with_that_account():
    with unprivileged_directory() as folder, SimulatedServer(folder, "1.0 permanent 5") as site:
        start(site, "state-dir = state")
        (folder / "order.lic").touch(0)
        for path in folder / "palserver.ini", site.license:
            path.chmod(0o644)
        with as_nobody():
            account = get_current_account()
            with pytest.raises(
                ConfigError, match=rf"order.lic: .* The current account is {account}\.\n"
            ):
                site.run(site.admin.reread())
        assert f"The current account is {account}." in site.warnings("files")[0]


@pytest.mark.parametrize("number, limit", [(2, "4 MiB"), (6, "16 MiB")])
def test_orders_that_are_too_large_together_are_named(site, check, number, limit):
    for each in range(number):
        padding = f"# {'x' * 100_000}\n" * (29 + each)
        site.license.with_name(f"order{each}.lic").write_text(padding + site.license.read_text())
    code, (error, _) = check()
    assert code == 2
    assert f"together are larger than {limit}" in error
    assert error.index(f"order{number - 1}.lic") < error.index(f"order{number - 2}.lic")


@pytest.mark.real
def test_the_console_says_which_alias_to_add(ini):
    with ServerProcess(ini.parent) as server:
        server.start("--config", write_settings(ini))
        visitor = ConsoleClient(server, host=f"lic1.corp.example:{server.port}")
        page = visitor.get()
        assert page.status == 403
        assert "add alias = lic1.corp.example to palserver.ini" in page.body
        assert "alias = NAME" in ConsoleClient(server, host="a;b").get().body
        write_settings(ini, "alias = lic1.corp.example")
        assert server.run_command("reread").returncode == 0
        assert visitor.get().status == 200
