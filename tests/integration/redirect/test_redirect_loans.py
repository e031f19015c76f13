"""``redirect --verify --from`` tells of the loans that stay with the old servers."""

import json

import pytest

from fakeserver import FakeTriad
from palclient import Client, cli
from palclient.cli.redirect import borrowed_seats
from palclient.models import FeatureUsage, Holder, SeatHolder
from tests.support.ports import unreachable_servername
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S
from tests.support.processes.servers import ServerProcess


@pytest.fixture(scope="module")
def new():
    with FakeTriad(in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad.servername


@pytest.fixture
def notes(tmp_path, capsys):
    """Redirect one file, which must succeed, and return the notes."""

    def redirect(old, new, *words):
        ini = tmp_path / "x.ini"
        ini.write_text(f"[License]\nSERVERNAME={old}\n")
        assert cli.main(["redirect", "--to", new, "--json", *words, str(ini)]) == 0
        assert new in ini.read_text()
        return json.loads(capsys.readouterr().out)["notes"]

    return redirect


def test_only_the_old_servers_of_another_cluster_get_a_note(notes, new):
    assert notes(new, new.replace("127.0.0.1", "localhost"), "--verify", "--from", new) == []
    with FakeTriad(in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        old = triad.servername
        alias = old.replace("127.0.0.1", "localhost")
        for chosen in ["--from", old, "--from", alias], ["--from-host", "127.0.0.1"]:
            assert notes(old, new, "--verify", *chosen) == [
                f"The old servers {old} have no borrowed seats."
            ]
        assert notes(old, new, "--from", old) == notes(old, new, "--verify") == []


@pytest.mark.real
@pytest.mark.long
def test_the_loans_of_another_cluster_are_counted(tmp_path, notes, new):
    with ServerProcess(tmp_path / "old") as server, Client(server.start().servername) as client:
        old = server.servername
        client.borrow("F", for_s=3600, count=2)
        assert server.checkout().status == 201
        (note,) = notes(old, new, "--verify", "--from", old)
        assert f"{old} have 1 borrowed checkout (2 seats of F), expiring by 20" in note


def test_old_servers_that_cannot_be_asked_do_not_stop_the_redirect(notes, new, monkeypatch):
    monkeypatch.setattr(borrowed_seats, "MAX_QUERIED_CLUSTERS", 1)
    with unreachable_servername() as old:
        values = ["--from", "1@a;2@b", "--from", old, "--from", old.partition(",")[0]]
        unknown, skipped = notes(old, new, "--verify", *values)
    assert f"{old} for borrowed seats. None of them responded" in unknown
    assert " 1 more " in skipped


def test_a_new_port_without_a_file_to_change_asks_nobody(tmp_path, new, capsys):
    (tmp_path / "x.ini").write_text("[License]\nSERVERNAME=1@127.0.0.1\n")
    assert cli.main(["redirect", "--port", "2", "--verify", "--from", new, str(tmp_path)]) == 0
    assert "old servers" not in capsys.readouterr().err


def test_a_suite_is_one_loan_and_a_lingering_seat_is_none():
    def pool(feature, *ends):
        holder = Holder(user="ann", host="pc")
        seats = tuple(
            SeatHolder(id=end, holder=holder, count=1, since="", borrowed_until=end) for end in ends
        )
        counts = dict.fromkeys(("total", "in_use", "reserved", "queued"), 0)
        return FeatureUsage(feature=feature, holders=(), lingering=seats, **counts)

    early, late = "2030-01-02T00:00:00Z", "2030-01-09T00:00:00Z"
    note = borrowed_seats.describe_borrowed_seats(
        "1@a", [pool("A", early, late, ""), pool("SUITE", early)]
    )
    assert "2 borrowed checkouts (2 seats of A, 1 seat of SUITE), expiring by 2030-01-09" in note
