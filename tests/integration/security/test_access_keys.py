"""Every client API sends the access key, and none reveals it."""

import asyncio
import logging
import pickle
import sys
import time
import zipfile

import pytest

import palclient
from fakeserver import FakeTriad
from palclient import CheckoutDenied, Client, ConfigError, cli
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import ServerProcess
from tests.support.releases import home_environment

pytestmark = pytest.mark.real

# The tests detect a leaked key by searching for "-secret-".
VALID_KEY = "right-secret-0123456789"
WRONG_KEY = "wrong-secret-0123456789"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Run a license server that requires VALID_KEY."""
    directory = tmp_path_factory.mktemp("server")
    (directory / "keys").write_text(f"{VALID_KEY}\n")
    with ServerProcess(directory) as server:
        server.write_license(F="permanent 30 BORROW=720")
        yield server.start("--access-keys", directory / "keys")


@pytest.fixture(autouse=True)
def _assert_no_key_in_output(tmp_path, monkeypatch, capsys, caplog):
    """Isolate the user's settings, and fail any test that prints or logs an access key.

    Every key in these tests contains "-secret-".
    """
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("PALCLIENT_ACCESS_KEY", raising=False)
    caplog.set_level(logging.DEBUG)
    yield
    logged = [record.getMessage() for record in caplog.get_records("call")]
    assert "-secret-" not in "".join([*capsys.readouterr(), *logged])


def write_ini(directory, server, extra_text):
    """Write a client INI file with ``extra_text`` right after the SERVERNAME value."""
    path = directory / "client.ini"
    path.write_text(f"[Network]\nSERVERNAME={server.servername}{extra_text}\n", "utf-8")
    return path


@pytest.mark.parametrize(
    "key, expected_text", [(None, "needs an access key"), (WRONG_KEY, "is not valid")]
)
def test_missing_or_wrong_key_is_denied_immediately(server, key, expected_text):
    """The key, which contains "-secret-", must not leak into errors or the config's repr."""
    started_at = time.monotonic()
    with Client(server.servername, access_key=key, timeout=3 * WAIT_TIMEOUT_S) as client:
        for call in (
            lambda: client.checkout("F", wait=None),
            lambda: client.borrow("F", for_s=9),
            client.usage,
        ):
            with pytest.raises(CheckoutDenied, match=expected_text) as caught:
                call()
            assert caught.value.reason == "unauthorized"
            assert caught.value.retryable is False
            assert b"-secret-" not in pickle.dumps(caught.value)

        # These calls need no key.
        assert client.borrowed() == ()
        assert client.status().master is not None
        assert "-secret-" not in repr(client.config)
    assert time.monotonic() - started_at < WAIT_TIMEOUT_S


def test_key_precedence_is_argument_then_environment_then_ini(server, tmp_path, monkeypatch):
    ini = write_ini(tmp_path, server, f"\nlicense_access_key = {VALID_KEY}")
    palclient.checkout("F", ini=ini).checkin()

    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", WRONG_KEY)
    with pytest.raises(CheckoutDenied):
        palclient.checkout("F", ini=ini)

    palclient.checkout("F", ini=ini, access_key=f"{VALID_KEY}\n").checkin()
    palclient.seat("F", ini=ini, access_key=VALID_KEY).checkin()

    async def check_out_async():
        async with palclient.acheckout("F", ini=ini, access_key=VALID_KEY) as lease:
            return lease.valid

    assert asyncio.run(check_out_async())


def test_key_in_another_ini_section_is_not_sent(server, tmp_path):
    """Only a key in the same section as SERVERNAME applies. This one causes a warning."""
    ini = write_ini(tmp_path, server, f"\n[Other]\nLICENSE_ACCESS_KEY={VALID_KEY}")
    with Client(ini=ini) as client:
        with pytest.raises(CheckoutDenied, match="needs an access key"):
            client.checkout("F")
        assert "line 4" in client.config.list_warnings()[0]


def test_duplicate_key_line_warns_without_revealing_key(server, tmp_path):
    ini = write_ini(
        tmp_path, server, f"\nLICENSE_ACCESS_KEY={WRONG_KEY}\nLICENSE_ACCESS_KEY={VALID_KEY}"
    )
    (warning,) = palclient.find_servername(ini=ini).list_warnings()
    assert "line 4" in warning
    assert "-secret-" not in warning


@pytest.mark.parametrize(
    "malformed_key_line",
    [
        f"LICENSE_ACCESS_KEY={VALID_KEY}",
        f"\nTLS=noLICENSE_ACCESS_KEY={VALID_KEY}",
    ],
)
def test_ini_error_does_not_reveal_key_after_missing_newline(server, tmp_path, malformed_key_line):
    """The key, which contains "-secret-", has become part of the previous setting's value."""
    with pytest.raises(ConfigError, match=r"line \d") as caught:
        palclient.checkout("F", ini=write_ini(tmp_path, server, malformed_key_line))
    assert "-secret-" not in str(caught.value)


@pytest.mark.parametrize("key, exit_code", [(VALID_KEY, 0), (WRONG_KEY, 7)])
def test_cli_commands_send_key_and_never_reveal_it(server, tmp_path, capsys, key, exit_code):
    """Run each command with a valid or wrong access key, both of which contain "-secret-".

    Commands that need the key exit with ``exit_code``, which is 0 only for the valid one.
    """
    ini_option = ["--ini", str(write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={key}"))]
    assert cli.main(["status", *ini_option]) == 0
    assert cli.main(["status", *ini_option, "--usage"]) == exit_code
    assert cli.main(["exec", *ini_option, "F", "--", sys.executable, "-c", ""]) == exit_code
    assert cli.main(["borrow", *ini_option, "F", "--for", "1h"]) == exit_code
    assert cli.main(["config", *ini_option]) == cli.main(["config", *ini_option, "--json"]) == 0
    # These two run only so that their output can be searched for the key.
    cli.main(["redirect", ini_option[1], "--to", "1@127.0.0.1", "--dry-run"])
    cli.main(["doctor", *ini_option, "--timeout", "30", "--bundle", str(tmp_path / "bundle.zip")])

    # The output says where the key is configured, but masks its value.
    output = "".join(capsys.readouterr())
    assert "client.ini, line 3" in output
    assert " LICENSE_ACCESS_KEY=***" in output
    assert ("Ask the server administrator for an access key" in output) == bool(exit_code)
    with zipfile.ZipFile(tmp_path / "bundle.zip") as bundle:
        assert "-secret-" not in output + str([bundle.read(name) for name in bundle.namelist()])


def test_fake_triad_requires_access_key_on_every_node(tmp_path):
    """A client without the key is denied by whichever node it reaches, not only by the master."""
    with FakeTriad(
        {"X": 1}, access_key=VALID_KEY, signed=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)

        # A standby's denial is signed, so a client that verifies signatures accepts it.
        standby_first = ",".join(reversed(triad.servername.split(",")))
        with (
            Client(standby_first, publisher_keys=triad.publisher_keys) as client,
            pytest.raises(CheckoutDenied, match="needs an access key"),
        ):
            client.checkout("X")

        # The triad supplies the key in the INI file that it writes, and in its own usage queries.
        with Client(ini=triad.write_ini(tmp_path / "a.ini")) as client, client.checkout("X"):
            assert triad.usage()["features"][0]["in_use"] == 1
            assert triad.primary.inside("/v1/usage")["features"][0]["in_use"] == 1

        # Even without a quorum, the denial is immediate.
        triad.primary.kill()
        triad.secondary.kill()
        with Client(triad.servername) as client, pytest.raises(CheckoutDenied, match="access key"):
            client.checkout("X", timeout=3600)


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "initial_key_line", [f"\nLICENSE_ACCESS_KEY={WRONG_KEY}", ""], ids=["other", "none"]
)
@pytest.mark.parametrize("use_default_client", [True, False])
def test_running_client_reclaims_seat_with_rotated_key_from_ini(
    tmp_path, initial_key_line, use_default_client
):
    with ServerProcess(tmp_path / "server") as server:
        # Seats are released after 1 s without touch(), and reclaimed by the next touch().
        server.options_file.write_text("TIMEOUTALL 1\n")
        # Until the rotation, the server accepts WRONG_KEY, or requires no key.
        keys_file = tmp_path / "keys"
        keys_file.write_text(f"{WRONG_KEY}\n")
        server.start(*(("--access-keys", keys_file) if initial_key_line else ()))
        ini = write_ini(tmp_path, server, initial_key_line)
        with Client(ini=ini) as client:
            lease = palclient.checkout("F", ini=ini) if use_default_client else client.checkout("F")
            lease.touch()
            wait_until(lambda: not lease.valid, "the idle seat is released")

            # Rotate the key on both sides.
            write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={VALID_KEY}\n")
            keys_file.write_text(f"{VALID_KEY}\n")
            server.kill()
            server.start("--access-keys", keys_file)

            # touch() returns None, so each poll reports activity and then checks the lease.
            wait_until(lambda: lease.touch() or lease.valid, "the seat is reclaimed")
            lease.checkin()


@pytest.mark.parametrize(
    "initial_key_line", [f"\nLICENSE_ACCESS_KEY={WRONG_KEY}", ""], ids=["other", "none"]
)
def test_seat_stays_shared_after_key_changes_in_ini(tmp_path, initial_key_line):
    with ServerProcess(tmp_path / "server") as server:
        ini = write_ini(tmp_path, server.start(), initial_key_line)
        with palclient.seat("F", ini=ini) as before:
            write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={VALID_KEY}\n")
            with palclient.seat("F", ini=ini) as after:
                assert after.id == before.id
                assert server.pool()["in_use"] == 1


@pytest.mark.parametrize(
    "new_ini_text",
    [
        f"[Network]\nSERVERNAME=1@127.0.0.1\nLICENSE_ACCESS_KEY={WRONG_KEY}\n",
        f"[Network]\nSERVERNAME=OURS\nTLS=yes\nLICENSE_ACCESS_KEY={WRONG_KEY}\n",
        f"[Network]\nSERVERNAME=OURS\nLICENSE_ACCESS_KEY={WRONG_KEY} half\n",
        "",
    ],
    ids=["for other servers", "only for TLS", "unusable", "broken file"],
)
def test_running_client_keeps_key_when_new_ini_does_not_apply(server, tmp_path, new_ini_text):
    """The new file is invalid, or its key is meant for other servers or only for TLS."""
    ini = write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={VALID_KEY}")
    with Client(ini=ini) as client:
        client.checkout("F").checkin()
        # OURS is a placeholder for the current server.
        ini.write_text(new_ini_text.replace("OURS", server.servername))
        with client.checkout("F") as lease:
            assert lease.valid


@pytest.mark.long(each_python=True)
def test_malformed_key_is_only_warning_unless_server_requires_key(server, tmp_path, caplog):
    """An application may use LICENSE_ACCESS_KEY for its own purposes."""
    malformed_line = f"\nLICENSE_ACCESS_KEY={VALID_KEY} für Köln"
    with ServerProcess(tmp_path / "open") as open_server:
        ini = write_ini(tmp_path, open_server.start(), malformed_line)
        with Client(ini=ini) as client, client.checkout("F") as lease:
            assert lease.valid
    assert "line 3: LICENSE_ACCESS_KEY is ignored" in caplog.text

    # This server requires a key.
    with Client(ini=write_ini(tmp_path, server, malformed_line)) as client:
        for call in (lambda: client.checkout("F"), client.usage):
            with pytest.raises(CheckoutDenied, match="line 3: LICENSE_ACCESS_KEY is") as caught:
                call()
            # The error must not reveal the key, which contains "-secret-".
            assert "-secret-" not in str(caught.value)
