"""What ``redirect --verify`` does with the statuses of the new and the old servers."""

from unittest.mock import MagicMock, Mock

import pytest

from palclient import cli
from palclient.cli import verify
from palclient.cli.redirect import borrowed_seats, tls_check
from palclient.models import Endpoint, NodeStatus, TriadStatus


def make_node(host, state="unreachable", **fields):
    return NodeStatus(endpoint=Endpoint(host=host, port=27003), state=state, **fields)


def describe_old_servers(monkeypatch, *nodes):
    """Return the note on borrowed seats for old servers that have no master."""
    client = MagicMock()
    client.__enter__.return_value.status.return_value = TriadStatus(nodes=nodes, master=None)
    monkeypatch.setattr(borrowed_seats, "Client", Mock(return_value=client))
    [note] = borrowed_seats.describe_old_borrowed_seats(["@elm,@oak,@ash"], set())
    return note


@pytest.mark.parametrize("servername", ["@lic1", "@LIC1"])
def test_clients_tls_settings_are_tested_on_verified_port(tmp_path, monkeypatch, servername):
    master = make_node("lic1", "master", quorum=True)
    status = TriadStatus(nodes=(master,), master=master)
    monkeypatch.setattr(verify, "require_triad", Mock(return_value=status))
    query = Mock(return_value=status.nodes)
    monkeypatch.setattr(tls_check, "_query_servers", query)
    path = tmp_path / "palclient.ini"
    path.write_text("[License]\nSERVERNAME=27000@old\n")

    assert cli.main(["redirect", "--to", servername, "--verify", "--dry-run", str(path)]) == 0
    assert query.call_args.args[0] == "27003@lic1"


@pytest.mark.parametrize(
    "outcomes, is_other_program",
    [(["not ours", "not HTTP", "not ours"], True), (["not ours", "refused", "refused"], False)],
)
def test_other_program_on_every_port_gets_advice_without_force(
    monkeypatch, capsys, tmp_path, outcomes, is_other_program
):
    nodes = tuple(
        make_node(host, outcome=outcome) for host, outcome in zip("abc", outcomes, strict=True)
    )
    monkeypatch.setattr(
        verify.Client, "status", Mock(return_value=TriadStatus(nodes=nodes, master=None))
    )
    path = tmp_path / "palclient.ini"
    path.write_text("[License]\nSERVERNAME=27000@old\n")

    assert cli.main(["redirect", "--to", "@a,@b,@c", "--verify", str(path)]) == 5
    error = capsys.readouterr().err
    assert ("another program responds" in error) is is_other_program
    assert ("Check the host names and ports" in error) is is_other_program
    assert ("--force" in error) is not is_other_program


def test_note_gives_cause_for_each_old_server(monkeypatch):
    note = describe_old_servers(
        monkeypatch,
        make_node("elm", outcome="no TLS", detail="does not speak TLS"),
        make_node("oak", outcome="not trusted", detail="unknown issuer"),
        make_node("ash", "no_quorum"),
    )
    assert "27003@elm (does not speak TLS)" in note
    assert "27003@oak (unknown issuer)" in note
    assert "27003@ash (no_quorum)" in note
    assert "If they use TLS" not in note


@pytest.mark.parametrize("outcome", ["reset", "cut short"])
def test_note_suggests_tls_if_old_server_closes_connection(monkeypatch, outcome):
    note = describe_old_servers(monkeypatch, make_node("elm", outcome=outcome))
    assert "If they use TLS, set PALCLIENT_TLS=yes" in note
