"""What a server of a triad learns about one that is absent. No etcd is needed."""

import asyncio

import pytest
import trustme

from palclient.issuing import Server
from palclient.licenses.file.server_lines import ServerLine
from palserver.cli import main
from palserver.config.split_brain import status_probe
from palserver.config.split_brain.server_history import (
    MembershipHistory,
    ServerIdentity,
    write_server_history,
)
from palserver.triad.election import missing_servers
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.monitoring.alerts import explain_blocked_election
from tests.support.processes.console import ConsoleClient
from tests.support.processes.servers import HOST, ServerProcess


def asked(port, *, features=("F",), has_tls=False):
    """Return a `MissingServerProber` that has asked the server ``old``."""
    made = missing_servers.MissingServerProber()
    made.server_lines = {"old": ServerLine(host=HOST, hostid="ANY", port=port)}
    made.features, made.has_tls = features, has_tls
    asyncio.run(made.probe(["old"]))
    return made


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr(missing_servers, "PROBE_TIMEOUT_S", 30)
    monkeypatch.setattr(status_probe, "PROBE_TIMEOUT_S", 30)


@pytest.mark.parametrize("had_tls", [False, True])
def test_a_single_server_is_found_with_and_without_tls(server, tmp_path, had_tls):
    """Its seats are remembered when it stops."""
    pem = tmp_path / "server.pem"
    trustme.CA().issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(pem)
    server.start(*(["--tls-cert", pem] if had_tls else []))
    assert asked(server.port, has_tls=had_tls).serving_standalone == {"old"}
    found = asked(server.port, has_tls=not had_tls)
    assert found.serving_standalone == {"old"}
    server.kill()
    asyncio.run(found.probe(["old"]))
    assert found.serving_standalone == set()
    assert found.previous_masters == {"old"}


@pytest.mark.parametrize("has_keys", [False, True])
def test_on_a_default_port_it_must_serve_one_of_our_features(server, monkeypatch, has_keys):
    """Another vendor's server must not hold up a new triad."""
    monkeypatch.setattr(missing_servers, "DEFAULT_PORTS", [server.port])
    keys = server.license_file.with_name("keys")
    keys.write_text("0123456789abcdef")
    server.start(*(["--access-keys", keys] if has_keys else []))
    assert asked(None).serving_standalone == {"old"}
    assert asked(None, features=["G"]).previous_masters == set()


def test_the_administrator_is_told_on_whose_word_a_new_triad_waits(server):
    """Nothing proves that the answer is from the old server."""
    server.start()
    own = PublishedServerInfo(
        server="new", name="", servers=["old", "new"], alphabetical=[], awaits=["old"]
    )
    said = explain_blocked_election(
        ClusterState(local=own), {"old": "27000@lic1"}, asked(server.port)
    )
    assert f"http://{HOST}:{server.port} responded as {server.status()['node']}" in said
    assert "If that is not your server, fix its SERVER line" in said


def test_a_triad_holds_back_only_for_a_valid_license_of_its_features(server):
    server.start()
    found = asked(server.port)
    assert found.standalone_tracker.servers == {"old": server.status()["node"]}
    assert found.max_standalone_term == 1
    assert asked(server.port, features=["G"]).standalone_tracker.servers == {}


def test_a_server_that_signs_is_identified_by_its_key(server, tmp_path):
    assert main(["init", str(tmp_path / "keys"), "--name", HOST]) == 0
    key = Server.from_request(tmp_path / "keys" / f"request-{HOST}.json").key
    server.license_file.write_text(
        server.license_file.read_text().replace("\n", f" KEY={key}\n", 1)
    )
    server.start("--server-key", tmp_path / "keys" / "server.pem")
    [found] = asyncio.run(status_probe.probe_servers([server.servername], has_tls=False))
    assert found.hostid == "ANY"
    assert found.key == key


@pytest.fixture
def held(server, tmp_path):
    """A server that waits for its former server."""
    server.start()
    with ServerProcess(tmp_path / "held") as held:
        held.state_dir.mkdir()
        memory = MembershipHistory(
            lines=[ServerIdentity(f"{server.port}@{HOST}")], cluster=server.status()["cluster"]
        )
        write_server_history(held.state_dir, memory)
        held.start().wait_for_log("still serves")
        yield held


def test_a_server_that_holds_back_is_found_also_on_a_default_port(held, monkeypatch):
    """It answers no question about its usage."""
    monkeypatch.setattr(missing_servers, "DEFAULT_PORTS", [held.port])
    for found in asked(held.port), asked(None):
        assert found.suspended_standalone == {"old"}
        assert found.serving_standalone == set()
    assert asked(None, features=["G"]).suspended_standalone == set()


def test_the_console_of_a_waiting_server_names_the_cause_once(held):
    page = ConsoleClient(held).get_text()
    assert "Single server waiting" in page
    assert [page.count(each) for each in ("still serves", "quorum", "`")] == [1, 0, 0]
