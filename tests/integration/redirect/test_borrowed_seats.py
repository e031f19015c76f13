"""``redirect --verify --from`` reports the seats that remain borrowed from the old servers."""

import json

import pytest

from fakeserver import FakeTriad
from palclient import Client, cli
from palclient.cli.redirect import borrowed_seats
from palclient.config import find_servername
from palclient.models import Holder
from palclient.usage import FeatureUsage, SeatHolder
from tests.support.ports import unreachable_servername
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S
from tests.support.processes.servers import ServerProcess


@pytest.fixture(scope="module")
def new_servers():
    """Start a fake triad to redirect to, and yield its SERVERNAME."""
    with FakeTriad(in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad.servername


@pytest.fixture
def redirect_notes(tmp_path, capsys):
    """Return a function that redirects one file, expects success, and returns the JSON notes."""

    def redirect(old_servers, new_servers, *arguments):
        ini = tmp_path / "x.ini"
        ini.write_text(f"[License]\nSERVERNAME={old_servers}\n")
        assert cli.main(["redirect", "--to", new_servers, "--json", *arguments, str(ini)]) == 0
        assert new_servers in ini.read_text()
        return json.loads(capsys.readouterr().out)["notes"]

    return redirect


def test_borrowed_seats_note_needs_verify_filter_and_different_cluster(redirect_notes, new_servers):
    """When clients move to another cluster, ``redirect`` reports seats borrowed from the old one.

    It does so only with both --verify and a filter (--from or --from-host) that names the old
    servers.
    """
    # Another name for the same cluster gets no note.
    assert (
        redirect_notes(
            new_servers,
            new_servers.replace("127.0.0.1", "localhost"),
            "--verify",
            "--from",
            new_servers,
        )
        == []
    )

    with FakeTriad(in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        old_servers = triad.servername
        alias = old_servers.replace("127.0.0.1", "localhost")
        # Another cluster gets one note, even if it is listed under two names.
        for filter_options in (
            ["--from", old_servers, "--from", alias],
            ["--from-host", "127.0.0.1"],
        ):
            assert redirect_notes(old_servers, new_servers, "--verify", *filter_options) == [
                f"The old servers {old_servers} have no borrowed seats."
            ]

        # Neither --from nor --verify is enough alone.
        assert redirect_notes(old_servers, new_servers, "--from", old_servers) == []
        assert redirect_notes(old_servers, new_servers, "--verify") == []


@pytest.mark.real
@pytest.mark.long
def test_note_counts_seats_borrowed_from_old_server(tmp_path, redirect_notes, new_servers):
    with ServerProcess(tmp_path / "old") as server, Client(server.start().servername) as client:
        old_servers = server.servername
        client.borrow("F", for_s=3600, count=2)
        # An ordinary checkout must not be counted.
        assert server.checkout().status == 201
        (note,) = redirect_notes(old_servers, new_servers, "--verify", "--from", old_servers)
        assert f"{old_servers} have 1 borrowed checkout (2 seats of F), expiring by 20" in note


def test_unreachable_old_servers_get_note_and_redirect_succeeds(
    redirect_notes, new_servers, monkeypatch
):
    monkeypatch.setattr(borrowed_seats, "MAX_QUERIED_CLUSTERS", 1)
    with unreachable_servername() as old_servers:
        # The first value is invalid, the second is queried, and the third exceeds the limit.
        from_options = [
            "--from",
            "1@a;2@b",
            "--from",
            old_servers,
            "--from",
            old_servers.partition(",")[0],
        ]
        unreachable_note, limit_note = redirect_notes(
            old_servers, new_servers, "--verify", *from_options
        )
    assert f"{old_servers} for borrowed seats. None of them responded" in unreachable_note
    assert " 1 more " in limit_note


def test_port_change_without_matching_file_does_not_query_old_servers(
    tmp_path, new_servers, capsys
):
    """If --from matches no file, nothing is redirected, so there is no note on borrowed seats."""
    (tmp_path / "x.ini").write_text("[License]\nSERVERNAME=1@127.0.0.1\n")
    assert (
        cli.main(["redirect", "--port", "2", "--verify", "--from", new_servers, str(tmp_path)]) == 9
    )
    assert "old servers" not in capsys.readouterr().err


def test_note_counts_suite_once_and_ignores_lingering_seats():
    def make_usage(feature, *expiries):
        holder = Holder(user="ann", host="pc")
        seats = tuple(
            SeatHolder(id=expiry, holder=holder, count=1, since="", borrowed_until=expiry)
            for expiry in expiries
        )
        counts = dict.fromkeys(("total", "in_use", "reserved", "queued"), 0)
        return FeatureUsage(feature=feature, holders=(), lingering=seats, **counts)

    early = "2030-01-02T00:00:00Z"
    late = "2030-01-09T00:00:00Z"
    # The expiry doubles as the checkout ID, so `early` is one checkout of a suite and its
    # component. The seat without an expiry is lingering, not borrowed.
    note = borrowed_seats.describe_borrowed_seats(
        find_servername(servers="1@a"),
        [make_usage("A", early, late, ""), make_usage("SUITE", early)],
    )
    assert "2 borrowed checkouts (2 seats of A, 1 seat of SUITE), expiring by 2030-01-09" in note
