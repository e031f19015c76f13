"""Errors whose cause is on this computer: a server that the user once saved, a seat of its own."""

import asyncio
import json
import pickle

import pytest

import palclient
from palclient import AsyncClient, Client, NoServerReachable, SeatsTaken, cli
from tests.support.ports import closed_port
from tests.support.processes.servers import ServerProcess

pytestmark = pytest.mark.real


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with ServerProcess(tmp_path_factory.mktemp("server")) as server:
        server.write_license(ONE="permanent 1", TWO="permanent 2", OTHER="permanent 1")
        yield server.start()


@pytest.fixture
def redirected(server, tmp_path, monkeypatch):
    """The user has saved a server that has stopped. Return the site's file and the user's."""
    for names, folder in (
        (("XDG_CONFIG_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"), "user"),
        (("XDG_CONFIG_DIRS", "WIN_PD_OVERRIDE_COMMON_APPDATA"), "site"),
    ):
        for name in names:
            monkeypatch.setenv(name, str(tmp_path / folder))
    with closed_port() as stopped:
        old = f"{stopped}@127.0.0.1"
        (site := tmp_path / "site/palclient/palclient.ini").parent.mkdir(parents=True)
        site.write_text(f"[License]\nSERVERNAME={old}\n")
        own = palclient.save_servername(old)
        assert cli.main(["redirect", str(site), "--to", server.servername]) == 0
        yield site, own


def test_the_error_names_the_sites_server_and_its_advice_works(server, redirected):
    site, own = redirected
    with Client(timeout=0) as client, pytest.raises(NoServerReachable) as raised:
        client.checkout("ONE")
    error = pickle.loads(pickle.dumps(raised.value))  # noqa: S301
    assert f"{site} sets SERVERNAME={server.servername}, but the user's file {own}" in str(error)
    assert server.servername in error.user_message
    assert "network" not in error.user_message
    own.write_text(own.read_text().replace("SERVERNAME", ";SERVERNAME"))
    with Client() as client, client.checkout("ONE") as lease:
        assert lease.valid


def test_the_error_names_no_site_that_has_the_same_server(redirected):
    site, own = redirected
    site.write_text(own.read_text())
    with Client(timeout=0) as client, pytest.raises(NoServerReachable) as raised:
        client.checkout("ONE")
    assert str(site) not in str(raised.value)
    assert "network" in raised.value.user_message


def test_config_and_doctor_name_the_sites_server(server, redirected, capsys):
    site, _ = redirected
    capsys.readouterr()
    assert cli.main(["config"]) == 0
    assert f"{site} sets SERVERNAME={server.servername}" in capsys.readouterr().err
    assert cli.main(["config", "--json"]) == 0
    overridden = json.loads(capsys.readouterr().out)["overridden"]
    assert overridden == {"path": str(site), "servername": server.servername}
    assert cli.main(["doctor", "--json"]) == 1
    checks = json.loads(capsys.readouterr().out)["checks"]
    first = next(each for each in checks if each["verdict"] == "failure")
    assert first["reason"] == "hidden"
    assert server.servername in first["found"]
    assert "the user's SERVERNAME line" in first["advice"]


def deny(client, feature):
    with pytest.raises(SeatsTaken) as raised:
        client.checkout(feature)
    return raised.value.advice


def test_a_second_checkout_is_told_that_this_process_has_the_seat(server):
    with palclient.checkout("ONE", servers=server.servername):
        with pytest.raises(SeatsTaken) as raised:
            palclient.checkout("ONE", servers=server.servername)
        advice = raised.value.advice
        assert "This process already has a seat of ONE" in advice
        assert "palclient.seat()" in advice
        assert "Wait for a seat" not in advice

        async def with_another_client():
            async with AsyncClient(f"{server.port}@localhost") as client:
                await client.checkout("ONE")

        with pytest.raises(SeatsTaken, match="already has a seat"):
            asyncio.run(with_another_client())


def test_only_seats_of_this_pool_that_are_still_held_are_named(server, tmp_path):
    with Client(server.servername) as client, client.checkout("OTHER"):
        others = [server.checkout(feature="TWO").body["id"]]
        with client.checkout("TWO"):
            advice = deny(client, "TWO")
            assert "already has a seat" in advice
            assert "Wait for a seat" in advice
        others.append(server.checkout(feature="TWO").body["id"])
        with ServerProcess(tmp_path) as elsewhere:
            elsewhere.write_license(TWO="permanent 1")
            with Client(elsewhere.start().servername) as far, far.checkout("TWO"):
                assert deny(client, "TWO").startswith("Wait for a seat")
    for each in others:
        server.checkin(each)
