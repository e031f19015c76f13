"""A newcomer's mistake results in a message that says what to change."""

import asyncio
import re
import sys
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

import palclient
from palclient import Client, ConfigError, LeaseLost, LeaseState, TriadUnavailable
from palclient.cli import main
from palclient.client.shared_lease import release_unused_seats
from tests.support.fixtures.user_settings import write_ini_file
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess

pytestmark = pytest.mark.usefixtures("settings_environ")

SERVERS = "27000@127.0.0.1"  # Never contacted.
ASYNC_LISTENER = """
import asyncio, sys, palclient
async def handle(event): ...
async def main():
    async with palclient.acheckout("F", servers=sys.argv[1], on_event={}):
        await asyncio.sleep(0)
asyncio.run(main())
"""


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "listener, warning_count",
    [
        ("lambda event: handle(event)", 1),
        ("lambda event: asyncio.create_task(handle(event))", 0),
    ],
)
def test_listener_that_returns_coroutine_warns(server, listener, warning_count):
    with PythonProcess(ASYNC_LISTENER.format(listener), server.start().servername) as child:
        assert child.wait_for_exit() == 0
        assert child.stderr.count("on_event returned a coroutine") == warning_count


class _AsyncListener:
    async def __call__(self, event): ...


@pytest.mark.parametrize("check_out", [palclient.checkout, palclient.seat])
@pytest.mark.parametrize(
    "listener", [asyncio.sleep, partial(asyncio.sleep), _AsyncListener().__call__, _AsyncListener()]
)
def test_async_listener_is_rejected(check_out, listener):
    with pytest.raises(ConfigError, match="Pass a regular function"):
        check_out("F", servers=SERVERS, on_event=listener, timeout=0)


@pytest.mark.parametrize("keys", ["", b"", bytearray()])
@pytest.mark.parametrize(
    "call",
    [
        partial(palclient.checkout, "F", timeout=0),
        partial(palclient.seat, "F", timeout=0),
        palclient.doctor,
        Client,
    ],
)
def test_empty_string_as_publisher_keys_is_rejected(call, keys):
    with pytest.raises(ConfigError, match="got an empty string"):
        call(servers=SERVERS, publisher_keys=keys)


@pytest.mark.parametrize("check_out", [palclient.checkout, palclient.seat])
def test_second_with_block_raises(server, check_out):
    with check_out("F", servers=server.start().servername) as lease:
        assert lease.valid
    with pytest.raises(LeaseLost, match="Check out a new lease"), lease:
        pytest.fail("The block ran without a seat.")
    release_unused_seats()


@pytest.mark.parametrize("check_out", [palclient.checkout, palclient.seat])
def test_outermost_with_block_releases_seat(server, check_out):
    with check_out("F", servers=server.start().servername) as lease:
        with suppress(KeyError), lease:
            raise KeyError
        assert lease.valid
    assert lease.state is LeaseState.RETURNED
    release_unused_seats()


def test_outermost_async_with_block_releases_seat_for_good(server):
    async def use_lease():
        async with palclient.acheckout("F", servers=server.start().servername) as lease:
            async with lease:
                pass
            assert lease.valid
        with pytest.raises(LeaseLost, match="Check out a new lease"):
            async with lease:
                pytest.fail("The block ran without a seat.")

    asyncio.run(use_lease())


def test_exit_without_enter_releases_seat(server):
    with ExitStack() as stack:
        lease = stack.push(palclient.checkout("F", servers=server.start().servername))
    assert lease.state is LeaseState.RETURNED


@pytest.mark.parametrize("check_out", [palclient.checkout, palclient.seat])
def test_boolean_wait_suggests_none(check_out):
    with pytest.raises(ConfigError, match="Use wait=None"):
        check_out("F", servers=SERVERS, wait=True)


def test_release_suggests_checkin(server):
    with palclient.checkout("F", servers=server.start().servername) as lease:
        with pytest.raises(AttributeError, match="use checkin"):
            lease.release()
        with pytest.raises(AttributeError, match=r"no attribute 'other'$"):
            lease.other()


def test_unawaited_checkout_suggests_await():
    acquiring = palclient.acheckout("F", servers=SERVERS)
    with closing(acquiring), pytest.raises(AttributeError, match="put 'await' before"):
        acquiring.ensure_held()


@pytest.mark.parametrize("directory", ["site", "working"])
def test_ini_file_with_txt_extension_is_pointed_out(tmp_path, monkeypatch, directory):
    ini = write_ini_file(tmp_path / directory, b"")
    ini.rename(f"{ini}.txt")
    monkeypatch.chdir(ini.parent if directory == "working" else tmp_path)
    with pytest.raises(ConfigError, match=r"Found .*\.ini\.txt.* Remove \.txt"):
        palclient.find_servername()


@pytest.mark.parametrize("servername", ["", SERVERS])
@pytest.mark.parametrize(
    "arguments, reported_keys",
    [
        ({}, ["TLS", "CAFILE", "PROXY"]),
        ({"tls": True}, ["PROXY"]),
        ({"tls": False}, ["PROXY"]),
        ({"proxy": "none"}, ["TLS", "CAFILE"]),
    ],
)
def test_bypassed_setting_is_reported_unless_argument_replaces_it(
    tmp_path, settings_environ, caplog, *, servername, arguments, reported_keys
):
    content = f"[License]\nSERVERNAME={servername}\nTLS=yes\nCAFILE=ca.pem\nPROXY=system\n"
    write_ini_file(tmp_path / "site", content.encode())
    settings_environ["PALCLIENT_SERVERNAME"] = SERVERS
    with Client(**arguments) as client:
        assert len(client.config.ignored) == len(reported_keys)
    assert re.findall(r"This (\w+) is ignored", caplog.text) == reported_keys


@pytest.mark.parametrize("source", ["servers=", "PALCLIENT_SERVERNAME", "PALCLIENT_INI"])
def test_outage_error_names_setting_that_chose_server(server, settings_environ, tmp_path, source):
    ini = write_ini_file(tmp_path, f"[License]\nSERVERNAME={server.servername}\n".encode())
    settings_environ["PALCLIENT_INI"] = str(ini)
    if source != "PALCLIENT_INI":
        settings_environ["PALCLIENT_SERVERNAME"] = server.servername
    servers = server.servername if source == "servers=" else None
    with Client(servers) as client, pytest.raises(TriadUnavailable) as outage:
        client.checkout("F", timeout=0)
    prose = re.sub("`palclient .*?`", "", outage.value.advice)
    assert re.findall(r"servers=|PALCLIENT_(?:SERVERNAME|INI)", prose) == [source]
    assert source != "servers=" or "--env" not in outage.value.advice


@pytest.mark.long(each_python=True)
def test_outage_errors_name_ini_file(server, tmp_path):
    content = f"[License]\nSERVERNAME={server.start().servername}\n"
    ini = write_ini_file(tmp_path / "site", content.encode())
    with Client() as client:
        lease = client.checkout("F", ttl=1)
        server.kill()
        with pytest.raises(TriadUnavailable) as outage:
            client.checkout("F", timeout=0)
        lease.wait_lost(WAIT_TIMEOUT_S)
        with pytest.raises(LeaseLost) as loss:
            lease.ensure_held()
    assert f"SERVERNAME was read from {ini}." in outage.value.advice
    assert f"SERVERNAME was read from {ini}." in loss.value.advice


@pytest.mark.parametrize(
    "command, advice",
    [
        ("status", "pass --ini "),
        ("status --json", "pass --ini "),
        ("exec --publisher-key ab F", "Each --publisher-key must"),
        ("exec --trial-file trial.lic F", "--trial-file needs --publisher-key"),
    ],
)
def test_command_line_advises_options(tmp_path, monkeypatch, capsys, command, advice):
    monkeypatch.chdir(write_ini_file(tmp_path / "working", b"").parent)
    program = [sys.executable] if command.startswith("exec") else []
    assert main([*command.split(), *program]) != 0
    output = "".join(capsys.readouterr())
    assert advice in output
    assert "ini=" not in output
    assert "publisher_keys" not in output


@pytest.mark.long
@pytest.mark.parametrize("line", ["UseSSL=1", "CACert=missing.pem"])
def test_tls_failure_names_alias_and_remedy(server, tmp_path, capsys, line):
    ini = tmp_path / "client.ini"
    ini.write_text(f"[License]\nSERVERNAME={server.start().servername}\n{line}\n")
    for command in (["exec", "--timeout", "0", "F", sys.executable], ["status"], ["doctor"]):
        assert main([command[0], "--ini", str(ini), *command[1:]]) != 0
        output = " ".join("".join(capsys.readouterr()).split())
        assert f"{ini.name}, line 3: '{line.partition('=')[0]}'" in output
        assert "TLS=no" in output

    ini.write_text(f"{ini.read_text()}TLS=no\n")
    with Client(ini=ini) as client, client.checkout("F"):
        assert client.config.list_warnings() == []
