"""Every form of the client sends the access key, and none shows it."""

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

KEY, WRONG = "right-secret-0123456789", "wrong-secret-0123456789"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("server")
    (folder / "keys").write_text(f"{KEY}\n")
    with ServerProcess(folder) as server:
        server.write_license(F="permanent 30 BORROW=720")
        yield server.start("--access-keys", folder / "keys")


@pytest.fixture(autouse=True)
def _shows_no_key(tmp_path, monkeypatch, capsys, caplog):
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("PALCLIENT_ACCESS_KEY", raising=False)
    caplog.set_level(logging.DEBUG)
    yield
    logged = [record.getMessage() for record in caplog.get_records("call")]
    assert "-secret-" not in "".join([*capsys.readouterr(), *logged])


def write_ini(folder, server, more):
    path = folder / "client.ini"
    path.write_text(f"[Network]\nSERVERNAME={server.servername}{more}\n", "utf-8")
    return path


@pytest.mark.parametrize("key, words", [(None, "needs an access key"), (WRONG, "is not valid")])
def test_a_missing_or_wrong_key_is_denied_at_once(server, key, words):
    began = time.monotonic()
    with Client(server.servername, access_key=key, timeout=3 * WAIT_TIMEOUT_S) as client:
        for call in (
            lambda: client.checkout("F", wait=None),
            lambda: client.borrow("F", for_s=9),
            client.usage,
        ):
            with pytest.raises(CheckoutDenied, match=words) as caught:
                call()
            assert caught.value.reason == "unauthorized"
            assert caught.value.retryable is False
            assert b"-secret-" not in pickle.dumps(caught.value)
        assert client.borrowed() == ()
        assert client.status().master is not None
        assert "-secret-" not in repr(client.config)
    assert time.monotonic() - began < WAIT_TIMEOUT_S


def test_the_argument_comes_before_the_variable_and_that_before_the_file(
    server, tmp_path, monkeypatch
):
    ini = write_ini(tmp_path, server, f"\nlicense_access_key = {KEY}")
    palclient.checkout("F", ini=ini).checkin()
    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", WRONG)
    with pytest.raises(CheckoutDenied):
        palclient.checkout("F", ini=ini)
    palclient.checkout("F", ini=ini, access_key=f"{KEY}\n").checkin()
    palclient.seat("F", ini=ini, access_key=KEY).checkin()

    async def work():
        async with palclient.acheckout("F", ini=ini, access_key=KEY) as lease:
            return lease.valid

    assert asyncio.run(work())


def test_a_key_in_another_section_is_not_sent(server, tmp_path):
    ini = write_ini(tmp_path, server, f"\n[Other]\nLICENSE_ACCESS_KEY={KEY}")
    with Client(ini=ini) as client:
        with pytest.raises(CheckoutDenied, match="needs an access key"):
            client.checkout("F")
        assert "line 4" in client.config.list_warnings()[0]


def test_a_new_key_below_the_old_one_gets_a_warning(server, tmp_path):
    ini = write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={WRONG}\nLICENSE_ACCESS_KEY={KEY}")
    (warning,) = palclient.find_servername(ini=ini).list_warnings()
    assert "line 4" in warning
    assert "-secret-" not in warning


@pytest.mark.parametrize(
    "more",
    [
        f"LICENSE_ACCESS_KEY={KEY}",
        f"\nTLS=noLICENSE_ACCESS_KEY={KEY}",
    ],
)
def test_no_slip_in_the_file_is_quoted(server, tmp_path, more):
    with pytest.raises(ConfigError, match=r"line \d") as caught:
        palclient.checkout("F", ini=write_ini(tmp_path, server, more))
    assert "-secret-" not in str(caught.value)


@pytest.mark.parametrize("key, code", [(KEY, 0), (WRONG, 7)])
def test_the_commands(server, tmp_path, capsys, key, code):
    ini = ["--ini", str(write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={key}"))]
    assert cli.main(["status", *ini]) == 0
    assert cli.main(["status", *ini, "--usage"]) == code
    assert cli.main(["exec", *ini, "F", "--", sys.executable, "-c", ""]) == code
    assert cli.main(["borrow", *ini, "F", "--for", "1h"]) == code
    assert cli.main(["config", *ini]) == cli.main(["config", *ini, "--json"]) == 0
    cli.main(["redirect", ini[1], "--to", "1@127.0.0.1", "--dry-run"])
    cli.main(["doctor", *ini, "--timeout", "30", "--bundle", str(tmp_path / "bundle.zip")])
    printed = "".join(capsys.readouterr())
    assert "client.ini, line 3" in printed
    assert " LICENSE_ACCESS_KEY=***" in printed
    assert ("Ask the server administrator for an access key" in printed) == bool(code)
    with zipfile.ZipFile(tmp_path / "bundle.zip") as file:
        assert "-secret-" not in printed + str([file.read(name) for name in file.namelist()])


def test_the_fake_demands_a_key_and_signs_its_denial(tmp_path):
    with FakeTriad({"X": 1}, access_key=KEY, signed=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        standby_first = ",".join(reversed(triad.servername.split(",")))
        with (
            Client(standby_first, publisher_keys=triad.publisher_keys) as client,
            pytest.raises(CheckoutDenied, match="needs an access key"),
        ):
            client.checkout("X")
        with Client(ini=triad.write_ini(tmp_path / "a.ini")) as client, client.checkout("X"):
            assert triad.usage()["features"][0]["in_use"] == 1
            assert triad.primary.inside("/v1/usage")["features"][0]["in_use"] == 1
        triad.primary.kill()
        triad.secondary.kill()
        with Client(triad.servername) as client, pytest.raises(CheckoutDenied, match="access key"):
            client.checkout("X", timeout=3600)


@pytest.mark.parametrize("first", [f"\nLICENSE_ACCESS_KEY={WRONG}", ""], ids=["other", "none"])
@pytest.mark.parametrize("is_default", [True, False])
def test_a_running_program_follows_the_key_in_its_file(tmp_path, first, is_default):
    with ServerProcess(tmp_path / "server") as server:
        server.options_file.write_text("TIMEOUTALL 1\n")
        (keys := tmp_path / "keys").write_text(f"{WRONG}\n")
        server.start(*(("--access-keys", keys) if first else ()))
        ini = write_ini(tmp_path, server, first)
        with Client(ini=ini) as client:
            lease = palclient.checkout("F", ini=ini) if is_default else client.checkout("F")
            lease.touch()
            wait_until(lambda: not lease.valid, "it is idle")
            write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={KEY}\n")
            keys.write_text(f"{KEY}\n")
            server.kill()
            server.start("--access-keys", keys)
            wait_until(lambda: lease.touch() or lease.valid, "it has the seat again")
            lease.checkin()


@pytest.mark.parametrize("first", [f"\nLICENSE_ACCESS_KEY={WRONG}", ""], ids=["other", "none"])
def test_a_new_key_in_the_file_costs_no_second_shared_seat(tmp_path, first):
    with ServerProcess(tmp_path / "server") as server:
        ini = write_ini(tmp_path, server.start(), first)
        with palclient.seat("F", ini=ini) as before:
            write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={KEY}\n")
            with palclient.seat("F", ini=ini) as after:
                assert after.id == before.id
                assert server.pool()["in_use"] == 1


@pytest.mark.parametrize(
    "text",
    [
        f"[Network]\nSERVERNAME=1@127.0.0.1\nLICENSE_ACCESS_KEY={WRONG}\n",
        f"[Network]\nSERVERNAME=OURS\nTLS=yes\nLICENSE_ACCESS_KEY={WRONG}\n",
        f"[Network]\nSERVERNAME=OURS\nLICENSE_ACCESS_KEY={WRONG} half\n",
        "",
    ],
    ids=["for other servers", "only for TLS", "unusable", "broken file"],
)
def test_a_running_program_keeps_its_key_if_the_new_one_is_not_for_it(server, tmp_path, text):
    ini = write_ini(tmp_path, server, f"\nLICENSE_ACCESS_KEY={KEY}")
    with Client(ini=ini) as client:
        client.checkout("F").checkin()
        ini.write_text(text.replace("OURS", server.servername))
        with client.checkout("F") as lease:
            assert lease.valid


def test_an_unusable_key_in_the_file_is_a_warning_until_a_server_asks(server, tmp_path, caplog):
    """A program of 0.2.0 may have a line of that name for a purpose of its own."""
    line = f"\nLICENSE_ACCESS_KEY={KEY} für Köln"
    with ServerProcess(tmp_path / "open") as unguarded:
        ini = write_ini(tmp_path, unguarded.start(), line)
        with Client(ini=ini) as client, client.checkout("F") as lease:
            assert lease.valid
    assert "line 3: LICENSE_ACCESS_KEY is ignored" in caplog.text
    with Client(ini=write_ini(tmp_path, server, line)) as client:
        for call in (lambda: client.checkout("F"), client.usage):
            with pytest.raises(CheckoutDenied, match="line 3: LICENSE_ACCESS_KEY is") as caught:
                call()
            assert "-secret-" not in str(caught.value)
