"""How a triad's server probes a peer that has not joined the triad. No etcd is needed."""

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


def run_prober(port, *, features=("F",), has_tls=False):
    """Check whether a missing triad member, named "old", is serving on its own at ``port``.

    Returns the prober, which holds the results. A ``port`` of None searches the default ports.
    """
    prober = missing_servers.MissingServerProber()
    prober.server_lines = {"old": ServerLine(host=HOST, hostid="ANY", port=port)}
    prober.features = features
    prober.has_tls = has_tls
    asyncio.run(prober.probe(["old"]))
    return prober


@pytest.fixture(autouse=True)
def _long_probe_timeouts(monkeypatch):
    monkeypatch.setattr(missing_servers, "PROBE_TIMEOUT_S", 30)
    monkeypatch.setattr(status_probe, "PROBE_TIMEOUT_S", 30)


@pytest.mark.parametrize("server_has_tls", [False, True])
def test_prober_finds_standalone_server_regardless_of_tls_setting(server, tmp_path, server_has_tls):
    """A triad probes a missing member, here "old", in case it grants the same seats on its own.

    The probe must detect that even if only one of the two sides uses TLS.
    """
    cert_file = tmp_path / "server.pem"
    trustme.CA().issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(cert_file)
    server.start(*(["--tls-cert", cert_file] if server_has_tls else []))
    assert run_prober(server.port, has_tls=server_has_tls).serving_standalone == {"old"}

    prober = run_prober(server.port, has_tls=not server_has_tls)
    assert prober.serving_standalone == {"old"}

    # A stopped server is still remembered, because its clients may hold seats.
    server.kill()
    asyncio.run(prober.probe(["old"]))
    assert prober.serving_standalone == set()
    assert prober.previous_masters == {"old"}


@pytest.mark.parametrize("has_keys", [False, True])
def test_prober_ignores_server_with_other_features_on_default_port(server, monkeypatch, has_keys):
    """Another vendor's server must not block the start of a new triad."""
    monkeypatch.setattr(missing_servers, "DEFAULT_PORTS", [server.port])
    keys_file = server.license_file.with_name("keys")
    keys_file.write_text("0123456789abcdef")
    server.start(*(["--access-keys", keys_file] if has_keys else []))
    # The server has feature F, which the prober looks for by default.
    assert run_prober(port=None).serving_standalone == {"old"}
    assert run_prober(port=None, features=["G"]).previous_masters == set()


def test_blocked_election_message_names_server_that_responded(server):
    """A new triad elects no master while the standalone server that it replaces is running.

    The warning must say which server responded, since a wrong address could point to an unrelated
    one.
    """
    server.start()
    # The local server, "new", is waiting for "old", whose address is that of the running server.
    local_info = PublishedServerInfo(
        server="new", name="", servers=["old", "new"], alphabetical=[], awaits=["old"]
    )
    message = explain_blocked_election(
        ClusterState(local=local_info), {"old": "27000@lic1"}, run_prober(server.port)
    )
    assert f"http://{HOST}:{server.port} responded as {server.status()['node']}" in message
    assert "If that is not your server, fix its SERVER line" in message


def test_prober_tracks_standalone_server_only_if_features_overlap(server):
    """A triad must wait only for a server that grants the same seats, here those of F."""
    server.start()
    prober = run_prober(server.port)
    assert prober.standalone_tracker.servers == {"old": server.status()["node"]}
    assert prober.max_standalone_term == 1
    assert run_prober(server.port, features=["G"]).standalone_tracker.servers == {}


def test_status_probe_reports_public_key_of_signing_server(server, tmp_path):
    """A probe must return the host ID and key that identify the server on its SERVER line."""
    assert main(["init", str(tmp_path / "keys"), "--name", HOST]) == 0
    key = Server.from_request(tmp_path / "keys" / f"request-{HOST}.json").key
    # Append the key to the first line, which is the SERVER line.
    server.license_file.write_text(
        server.license_file.read_text().replace("\n", f" KEY={key}\n", 1)
    )
    server.start("--server-key", tmp_path / "keys" / "server.pem")
    [probe_result] = asyncio.run(status_probe.probe_servers([server.servername], has_tls=False))
    assert probe_result.hostid == "ANY"
    assert probe_result.key == key


@pytest.fixture
def suspended_server(server, tmp_path):
    """A server that grants no seats, because the server that it replaces is still running."""
    server.start()
    with ServerProcess(tmp_path / "held") as suspended_server:
        suspended_server.state_dir.mkdir()
        history = MembershipHistory(
            lines=[ServerIdentity(f"{server.port}@{HOST}")], cluster=server.status()["cluster"]
        )
        write_server_history(suspended_server.state_dir, history)
        suspended_server.start().wait_for_log("still serves")
        yield suspended_server


@pytest.mark.long(each_python=True)
def test_prober_finds_suspended_server_on_explicit_and_default_port(suspended_server, monkeypatch):
    """A suspended server has no usage report, but must still be matched by its feature, F."""
    monkeypatch.setattr(missing_servers, "DEFAULT_PORTS", [suspended_server.port])
    for prober in run_prober(suspended_server.port), run_prober(None):
        assert prober.suspended_standalone == {"old"}
        assert prober.serving_standalone == set()
    assert run_prober(None, features=["G"]).suspended_standalone == set()


@pytest.mark.long(each_python=True)
def test_console_of_suspended_server_shows_cause_once(suspended_server):
    """The server is suspended because the one that it replaces is still running."""
    page = ConsoleClient(suspended_server).get_text()
    assert "Single server waiting" in page
    assert page.count("still serves") == 1
    assert "quorum" not in page
    assert "`" not in page  # Backticks in messages are rendered as <code>.
