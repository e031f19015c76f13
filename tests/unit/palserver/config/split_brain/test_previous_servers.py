"""A server waits for its former servers until it has served. Afterwards it only warns."""

import asyncio
import json
import sqlite3
from contextlib import closing
from dataclasses import asdict, replace
from unittest.mock import AsyncMock, Mock

import pytest

from palclient import ServerLine
from palserver import cli
from palserver.config.changes.comparison import ConfigSummary
from palserver.config.changes.config_history import ConfigHistory
from palserver.config.changes.impact import ClientUsage
from palserver.config.files.loader import load_files
from palserver.config.split_brain import status_probe
from palserver.config.split_brain.server_history import (
    RETENTION_S,
    MembershipHistory,
    ServerIdentity,
    read_server_history,
    write_server_history,
)
from palserver.config.split_brain.startup_gate import (
    ELECTION_GRACE_S,
    NETWORK_STARTUP_GRACE_S,
    RESTART_GRACE_S,
    ServerStatus,
    StartupGate,
    classify_previous_servers,
)
from palserver.model.requests import Status as StatusRequest
from palserver.node.monitors.previous_servers import FORCE_IGNORED_WARNING
from palserver.node.monitors.state_inspection import load_server_history
from palserver.store.seat_file import SeatDatabase
from palserver.triad.election.missing_servers import MissingServerProber
from palserver.triad.election.split_brain import is_unrelated_server
from palserver.triad.replication.lineage import SeatTableLineage, SeatTableMetadata, WriteId
from palserver.triad.replication.local_copy import LocalSeatTableCopy
from tests.support.simulated.server import DAY_S, SimulatedServer

OWN, B, C, D = "27000@127.0.0.1", "27000@b", "27000@c", "27000@d"
TRIAD = OWN, B, C
MEMORY = MembershipHistory(
    own_addresses=[OWN], cluster="ours", former=dict.fromkeys(TRIAD, 0.0)
).with_servers_to_wait_for(TRIAD)
TWICE = "can be granted twice"


def status(node, triad=TRIAD, master="", **more):
    usual = {"address": node, "cluster": "ours", "term": 7, "features": {"F"}}
    return ServerStatus(
        node=node, triad=triad, master=master, **usual | {"quorum": bool(master)} | more
    )


SINGLE = status(OWN, [OWN], cluster="new")


def meaning(*answers, own=SINGLE, memory=MEMORY):
    others = classify_previous_servers(own, memory, answers)
    return next((name for name, found in others._asdict().items() if answers[0] in found), "")


@pytest.mark.parametrize(
    "answers, expected",
    [
        ([status(B, master=B)], "blocking"),
        ([status(B, master=C)], "blocking"),
        ([status(B, master=OWN), SINGLE], "starting"),
        ([status(B, [B], master=B)], "blocking"),
        ([status(B, [B, C, D], master=D)], "blocking"),
        ([status(B, master=B, cluster="set up anew")], "blocking"),
        ([status(B, master=B, features=None)], "blocking"),
        ([status(B, quorum=True)], "starting"),
        ([status(B), status(C)], "starting"),
        ([status(B, master=C), status(C, quorum=True)], "starting"),
        ([status(B)], "idle"),
        ([status(B, master=B, defers_to=[OWN])], "blocking"),
        ([status(B, [B])], "idle"),
        ([status(B, [B], master=B, cluster="another")], ""),
        ([status(B, master=B, features={"G"})], ""),
        ([status(B, master=B, features=set())], ""),
        ([replace(SINGLE, address=B)], "rejoined"),
        ([status(OWN, [OWN], master=OWN, incarnation=1)], "blocking"),
    ],
)
def test_what_an_answer_means_for_a_single_server(answers, expected):
    assert meaning(*answers) == expected


@pytest.mark.parametrize(
    "own, answer, expected",
    [
        ([OWN, B, D], status(C, master=C), "idle"),
        (["@127.0.0.1", "@b", "@d"], status(C, master=C), "idle"),
        ([OWN, D, "27000@e"], status(C, master=C), "blocking"),
        ([OWN, D, "27000@e"], status(C, master=OWN), "starting"),
        (TRIAD, status(C, master=C), "rejoined"),
        (TRIAD, status(C, [C], master=C), "blocking"),
    ],
)
def test_what_it_means_for_a_member_of_a_triad(own, answer, expected):
    assert meaning(answer, own=status(OWN, own)) == expected


def test_of_two_that_give_way_to_each_other_one_goes_first():
    b, c = (status(e, [e], defers_to=[B, C]) for e in (B, C))
    assert meaning(c, own=b) == "idle"
    assert meaning(b, own=c) == "starting"
    assert meaning(replace(b, defers_to=[]), own=c) == "idle"
    assert meaning(replace(c, master=C), own=b) == "blocking"
    assert meaning(b, own=replace(c, triad=[C, D, "27000@e"])) == "idle"


def test_servers_without_a_master_are_awaited_only_for_a_failover():
    hold = StartupGate(MEMORY, 0.0)

    def waits(now, *answers):
        hold.update(SINGLE, MEMORY, answers, now)
        return bool(hold.blocked_by)

    electing, limit_s = status(B, quorum=True, failover_s=7), 7 + ELECTION_GRACE_S
    assert [waits(now, electing) for now in (0, limit_s - 1, limit_s)] == [True, True, False]
    assert waits(100, status(B, master=B))
    assert waits(100 + RESTART_GRACE_S - 1)
    assert waits(100 + RESTART_GRACE_S, electing)
    assert not waits(101 + RESTART_GRACE_S)
    assert not waits(102 + RESTART_GRACE_S, electing)


def lines(*names, machine="{}"):
    return [ServerIdentity(name, machine.format(name)) for name in names]


@pytest.mark.parametrize(
    "licenses, former",
    [
        ([lines(*TRIAD), lines(OWN)], {B, C}),
        ([lines(*TRIAD), lines(OWN), lines(OWN)], {B, C}),
        ([lines(*TRIAD), lines(OWN), lines(*TRIAD)], set()),
        ([lines(*TRIAD), lines(OWN, C, D)], {B}),
        ([lines(*TRIAD), [*lines(OWN, B), ServerIdentity(D, C)]], set()),
        ([lines(*TRIAD, machine="one"), lines(OWN, B, D, machine="one")], {C}),
        ([lines(OWN), lines(*TRIAD)], set()),
        ([lines(OWN), lines(D)], {OWN}),
        ([lines(OWN), lines(OWN, machine="new")], {OWN}),
        ([lines(OWN), lines(B, OWN, C)], {OWN}),
    ],
)
def test_which_servers_are_former_ones(licenses, former):
    memory = MembershipHistory()
    for each in licenses:
        memory = memory.with_current_servers(each, 0.0)
    assert memory.former.keys() == former


def test_one_that_is_not_seen_for_long_is_forgotten():
    memory = MembershipHistory(former={B: 0.0, C: 0.0})
    assert memory.with_last_seen([B], DAY_S) == memory
    assert memory.with_last_seen([], RETENTION_S - 1) == memory
    assert memory.with_last_seen([B], RETENTION_S).former == {B: RETENTION_S}


class Partners:
    """Stands in for the network."""

    def __init__(self, site):
        self.site, self.answers = site, []

    async def ask(self, addresses, **_):
        """See `probe_servers`."""
        return [each for each in self.answers if each.address in addresses]

    def answer(self, *answers):
        """Change the answers, and let the server hear them."""
        self.answers = answers
        self.site.advance(RESTART_GRACE_S)
        self.site.run(self.site.admin.previous_servers.poll())
        self.site.advance(0.25)


@pytest.fixture
def site(tmp_path):
    """Its state folder is that of a triad's primary, which 0.5.0 has written."""
    with SimulatedServer(tmp_path, "1.0 permanent 3") as site:
        write_table(site, servers=["27000@127.0.0.1", "27000@b", "27000@c"])
        yield site


def write_table(site, **facts):
    with closing(LocalSeatTableCopy(site.settings.state_dir)) as copy:
        meta = SeatTableMetadata(cluster="ours", **facts)
        copy.replace(SeatTableLineage(WriteId(3, 0, "election"), meta).to_rows())


@pytest.fixture
def partners(site, monkeypatch):
    made = Partners(site)
    made.answers = [status(B, master=B), status(C, master=B)]
    monkeypatch.setattr(status_probe, "probe_servers", made.ask)
    return made


def test_it_holds_back_until_they_stop_and_again_if_they_serve_in_its_first_minute(site, partners):
    for _ in range(2):
        site.stop()
        assert site.start().checkout("a") == "no-quorum"
        assert site.health() == "no_quorum"
        assert f"The triad of {B}, {C} still serves" in site.last_response["detail"]
        (warning,) = site.warnings("triad")
        assert site.node.common_response_fields()["term"] == 0
        assert site.last_response["quorum"] is False
        assert site.last_response["gives_way_to"] == [B, C]
        assert warning in site.read_debug_log()
    assert not (site.settings.state_dir / "seats.db").exists()

    partners.answer(status(C))
    assert site.checkout("a") == 201
    assert site.node.common_response_fields()["cluster"] == "ours"
    assert site.node.common_response_fields()["term"] > 7
    assert f"{C} previously served the same seats" in site.warnings("triad")[0]
    partners.answer(status(B, master=B, term=5000))
    assert site.checkout("b") == "no-quorum"
    partners.answer()
    assert site.renew("a") == ["a"]
    assert site.warnings("triad") == []
    assert site.node.common_response_fields()["term"] > 5000


@pytest.mark.parametrize("can_write", [True, False])
def test_after_holding_back_it_never_repeats_its_term(site, partners, monkeypatch, can_write):
    """Also if the term of the others is lower. Its stored seats would count as not yet stored."""
    partners.answers = []
    assert site.start().checkout("a") == 201
    term = site.node.common_response_fields()["term"]
    partners.answer(status(B, master=B, term=1))
    if not can_write:
        monkeypatch.setattr(SeatDatabase, "begin_term", Mock(side_effect=sqlite3.OperationalError))
    partners.answer()
    expected = ("master", term + 1) if can_write else ("read_only", term)
    assert (site.health(), site.node.common_response_fields()["term"]) == expected
    assert site.renew("a") == ["a"]


def test_it_goes_beyond_the_term_of_partners_that_come_back_and_wait(site, partners):
    """Their programs would refuse it."""
    partners.answers = []
    assert site.start().checkout("a") == 201
    for term, expected in (2, 4), (50, 51), (51, 51):
        partners.answer(status(B, quorum=True, term=term, defers_to=[OWN]))
        assert site.renew("a") == ["a"]
        assert site.node.common_response_fields()["term"] == expected


def test_it_never_shares_its_term_with_a_former_master(site, partners):
    partners.answers = []
    term = site.start().node.common_response_fields()["term"]
    partners.answer(status(B, [B], master=B, term=term))
    assert site.checkout("a") == 201
    assert site.node.common_response_fields()["term"] > term


def test_files_with_which_it_only_held_back_do_not_count_as_served(site, partners):
    site.start().stop()
    assert not (site.settings.state_dir / "served.json").exists()
    partners.answers = []
    site.start().stop()
    assert (site.settings.state_dir / "served.json").exists()


REPLY = {"term": 4, "cluster": "ours", "node": OWN, "triad": [OWN], "quorum": True}
REPLY |= {"state": "master", "master": "primary", "incarnation": 1, "failover_s": 0}


@pytest.mark.parametrize(
    "hostid, cluster, members, expected",
    [
        ("0000000a", "triad", {"hostid": "0000000b"}, True),
        ("0000000a", "triad", {"license": "SERVER b 0000000b 1\nVENDOR v\n"}, True),
        ("ANY", "triad", {"license": f"SERVER b ANY 1 KEY={'b' * 64}\n"}, True),
        ("ANY", "triad", {"license": f"SERVER b ANY 1 KEY={'a' * 64}\n"}, False),
        ("0000000a", "ours", {"hostid": "0000000b"}, False),
        ("0000000a", "", {"hostid": "0000000b"}, False),
        ("0000000a", "triad", {}, False),
        ("0000000a", "triad", {"license": "no\0license"}, False),
        ("0000000a", "triad", {"hostid": "0000000b #10"}, False),
        ("0000000a", "triad", {"hostid": "ANY"}, False),
        ("ANY", "triad", {"hostid": "0000000b"}, False),
        ("INTERNET=192.0.2.1", "triad", {"hostid": "INTERNET=192.0.2.*"}, False),
    ],
)
def test_an_unrelated_server_differs_in_cluster_and_machine(hostid, cluster, members, expected):
    line = ServerLine(host="b", hostid=hostid, port=1, key="a" * 64)
    assert (
        is_unrelated_server(status_probe.parse_status(B, REPLY | members), line, cluster)
        is expected
    )


@pytest.mark.parametrize("quorum", [True, False])
def test_a_triad_warns_only_of_a_single_server_that_serves(quorum):
    async def answer(*_):
        return "", REPLY | {"quorum": quorum}

    absent = MissingServerProber()
    absent.server_lines, absent._fetch_status = (
        {"old": ServerLine(host="b", hostid="ANY", port=1)},
        answer,
    )
    absent._has_same_features = AsyncMock(return_value=True)
    asyncio.run(absent.probe(["old"]))
    assert bool(absent.serving_standalone) == quorum


@pytest.mark.parametrize(
    "answer, after_s, restarts, stops",
    [
        (status(B, master=B), 0, False, True),
        (status(B, master=B), NETWORK_STARTUP_GRACE_S, False, False),
        (status(B, master=B), 0, True, False),
        (status(C, master=B), 0, False, False),
        (status(B, [B], master=B), 0, False, False),
        (status(B, [B, C, D], master=B), 0, False, False),
    ],
)
def test_only_the_master_of_its_triad_stops_it_and_only_in_its_first_minute(
    site, partners, *, answer, after_s, restarts, stops
):
    partners.answers = []
    assert site.start().checkout("a") == 201
    site.advance(after_s)
    if restarts:
        site.stop()
        site.start()
    for name in "bc":
        partners.answer(answer)
        site.advance(NETWORK_STARTUP_GRACE_S)
        partners.answer(answer)
        assert site.checkout(name) == ("no-quorum" if stops else 201)
        [warning] = site.warnings("triad")
        assert answer.node in warning
        assert (TWICE in warning) == (not stops)
        assert ("gives_way_to" in site.last_response) is stops
        site.stop()
        site.start()


def serve_and_stop(site, partners):
    """Let the server serve once while its former servers are down."""
    answers, partners.answers = partners.answers, []
    assert site.start().checkout("first") == 201
    site.stop()
    partners.answers = answers


def test_after_the_wait_check_passes_and_force_dismisses_the_warning(site, partners, capsys):
    serve_and_stop(site, partners)
    check = ["check", "--license", str(site.license), "--state-dir", str(site.settings.state_dir)]
    assert cli.main(check) == 0
    assert TWICE in capsys.readouterr().err
    assert site.start().run(site.admin.check([], load_files))["hold"] == ""
    assert TWICE in " ".join(site.run(site.admin.reread())["warnings"])
    assert site.run(site.admin.reread(force=True))["warnings"] == []
    site.stop()
    assert site.start().warnings("triad") == []
    partners.answer(status(B, master=B, term=5000))
    assert site.node.common_response_fields()["term"] > 5000


def test_a_dismissal_ends_when_that_server_becomes_a_former_one_again():
    memory = MembershipHistory(lines=lines(OWN), former={B: 0.0}, dismissed=frozenset([B]))
    memory = memory.with_current_servers(lines(*TRIAD), 1.0).with_current_servers(lines(OWN), 2.0)
    assert memory.awaited == {B, C}
    assert memory.dismissed == set()


@pytest.mark.parametrize("content", ["", "[]", '{"former": {}, "awaited": [], "dismissed": []}'])
@pytest.mark.parametrize("has_served", [True, False])
def test_a_damaged_or_outdated_waits_file_changes_nothing(site, partners, content, has_served):
    site.start().stop()
    if has_served:
        serve_and_stop(site, partners)
    (site.settings.state_dir / "waits.json").write_text(content)
    assert site.start().checkout("a") == (201 if has_served else "no-quorum")


def test_an_outdated_waits_file_does_not_renew_a_wait_that_ended_under_0_6_0(site, partners):
    serve_and_stop(site, partners)
    waits = {"former": {B: 1.0}, "awaited": [B], "dismissed": []}
    (site.settings.state_dir / "waits.json").write_text(json.dumps(waits))
    assert site.start().checkout("a") == 201


def test_it_waits_again_after_rejoining_the_triad_under_0_5_0(site, partners):
    serve_and_stop(site, partners)
    write_table(site, servers=[*TRIAD])
    assert site.start().checkout("a") == "no-quorum"


def test_it_does_not_wait_after_leaving_the_triad_under_0_5_0(site, partners):
    serve_and_stop(site, partners)
    write_server_history(
        site.settings.state_dir, MembershipHistory(lines=lines(*TRIAD, machine=""))
    )
    assert site.start().checkout("a") == 201


def test_check_exits_with_2_while_they_serve(site, partners, capsys):
    check = ["check", "--license", str(site.license), "--state-dir", str(site.settings.state_dir)]
    assert cli.main(check) == 2
    assert f"{B}, {C} still serves" in capsys.readouterr().err
    assert not (site.settings.state_dir / "servers.json").exists()
    site.start()
    assert "still serves" in site.run(site.admin.reread())["warnings"][0]
    answers, partners.answers = partners.answers, []
    assert site.run(site.admin.check([], load_files))["hold"] == ""
    partners.answers = answers
    assert "still serves" in site.run(site.admin.check([], load_files))["hold"]
    site.stop()
    partners.answers = []
    assert cli.main(check) == 0


@pytest.mark.parametrize(
    "answers, has_served, waits",
    [
        ([status(B, [B], master=B)], True, True),
        ([status(B, [B], master=B, features=None), status(C)], True, True),
        ([status(B, [B], master=B)], False, False),
        ([status(B, [B], master=B), status(C, master=C)], True, False),
        ([status(B, [B], master=B, features={"G"})], True, False),
        ([status(B, [B])], True, False),
        ([status(B, [B], master=B, hostid="0000000b")], True, True),
        ([status(B, [B], master=B, hostid="0000000b", cluster="another")], True, False),
        ([status(B, quorum=True)], True, False),
    ],
)
def test_a_stopped_member_of_a_triad_would_wait_for_a_lone_server(
    site, partners, answers, has_served, waits
):
    """A new machine is not held: it is checked while the old single server still runs."""
    others = "SERVER b 0200DEADBEE2 27000\nSERVER c 0200DEADBEE3 27000\nVENDOR"
    site.license.write_text(site.license.read_text().replace("VENDOR", others))
    files = load_files(replace(site.settings, etcd="http://127.0.0.1:2379", node="primary"))
    if has_served:
        ConfigHistory(site.settings.state_dir).record(
            None, ConfigSummary.from_files(files), ClientUsage(), site.wall_s()
        )
    partners.answers = answers
    judged, _ = cli.check._assess_startup(files, site.settings)
    assert judged.blocked_reason.startswith(f"{B} is running as a single server") is waits


@pytest.mark.parametrize("triad, code", [(TRIAD, 2), ([B], 0)])
def test_check_asks_them_itself_beside_a_server_of_0_5_0(site, partners, monkeypatch, triad, code):
    """A single server that answers there is the running one, under its earlier name."""
    files = load_files(site.settings)
    results = {
        "served": {"served": asdict(ConfigSummary.from_files(files)), "held": [], "key": None},
        "check": {"license": "", "options": "", "summary": [], "problems": [], "warnings": []},
    }
    monkeypatch.setattr(cli.check, "send_command", lambda _, command, **__: results[command])
    partners.answers = [status(B, triad, master=B)]
    flags = "--license", str(site.license), "--state-dir", str(site.settings.state_dir)
    assert cli.main(["check", *flags]) == code


@pytest.mark.parametrize("triad, expected", [(TRIAD, "no-quorum"), ([B], 201)])
def test_force_cannot_overrule_a_triad_that_names_this_server(site, partners, triad, expected):
    partners.answers = [status(B, triad, master=B)]
    assert FORCE_IGNORED_WARNING not in site.start().run(site.admin.reread())["warnings"]
    assert site.checkout("a") == "no-quorum"
    said = site.run(site.admin.reread(force=True))["warnings"]
    assert [FORCE_IGNORED_WARNING in each for each in (said, site.read_debug_log())] == [
        expected != 201
    ] * 2
    site.advance(0.25)
    assert site.checkout("a") == expected
    site.stop()
    assert site.start().checkout("a") == (200 if expected == 201 else expected)


def test_an_address_that_leads_to_this_server_is_forgotten(site, partners):
    site.start().request(StatusRequest())
    partners.answer(
        status_probe.parse_status(B, site.node.common_response_fields() | site.last_response)
    )
    assert read_server_history(site.settings.state_dir).former.keys() == {C}


def recalled(site):
    return load_server_history(site.settings.state_dir, load_files(site.settings), site.wall_s())


@pytest.mark.parametrize("trace", ["masters", "member", "log"])
def test_a_folder_of_0_5_0_names_its_partners_in_several_places(site, trace):
    """Its table has only their host IDs."""
    folder = site.settings.state_dir
    masters = {"1": (B, 5.0), "2": (C, 0.0)} if trace == "masters" else {"1": (OWN, 0.0)}
    write_table(site, servers=[f"27000@0200deadbee{n}" for n in range(3)], masters=masters)
    if trace == "member":
        (folder / "etcd").mkdir()
        members = "a=https://127.0.0.1:2380,b=https://b:2380,c=https://c:2380"
        (folder / "etcd" / "etcd.yaml").write_text(json.dumps({"initial-cluster": members}))
    elif trace == "log":
        log = [f"10:00:00 (acme) Connected to {host}\n" for host in ("gone", "b", "c", "b")]
        (folder / "debug.log").write_text("".join(log))
    assert recalled(site).former.keys() == {B, C}
    assert recalled(site).cluster == "ours"


def test_a_copied_folder_of_a_single_server_of_0_5_0_names_that_server(site):
    folder = site.settings.state_dir
    (folder / "triad.db").unlink()
    (folder / "debug.log").write_text(
        "10:00:00 (acme) CONNECTED, master is B\n"
        "10:00:00 (acme) palserver/0.5.0 listens on 27000@0.0.0.0 (no TLS, ttl 120 s).\n"
    )
    assert recalled(site).former.keys() == {B}


def test_a_triad_that_has_formed_under_0_5_0_in_between_counts(site):
    write_server_history(site.settings.state_dir, MembershipHistory(lines=lines(OWN, machine="")))
    assert recalled(site).former.keys() == {B, C}


@pytest.mark.parametrize("triad, warns", [(TRIAD, True), ([B], False)])
def test_after_a_split_under_0_5_0_it_warns_only_of_the_old_triad(site, partners, triad, warns):
    folder = site.settings.state_dir
    partners.answers = []
    site.start().stop()
    (folder / "servers.json").unlink()
    partners.answers = [status(B, triad, master=B)]
    assert site.start().checkout("a") == 201
    assert bool(site.warnings("triad")) is warns


def test_only_features_that_have_not_ended_count():
    name = "palserver_license_expiry_timestamp_seconds"
    metrics = f'# TYPE {name} gauge\n{name}{{feature="F"}} +Inf\n{name}{{feature="G"}} 5.0\n'
    assert status_probe.parse_unexpired_features(metrics, 5.0) == {"F"}
    assert status_probe.parse_unexpired_features("", 5.0) is None


def test_a_waiting_server_does_not_suggest_force_for_its_new_name(tmp_path, monkeypatch):
    with SimulatedServer(tmp_path, "1.0 permanent 3") as site:
        cluster = site.start().node.common_response_fields()["cluster"]
        site.stop()
        partners = Partners(site)
        partners.answers = [status(OWN, [OWN], master=OWN, cluster=cluster)]
        monkeypatch.setattr(status_probe, "probe_servers", partners.ask)
        site.license.write_text(site.license.read_text().replace("27000", "27001"))
        assert site.start().checkout("a") == "no-quorum"
        (warning,) = site.warnings("files")
        assert "is a new address" in warning
        assert "--force" not in warning
        partners.answer()
        site.run(site.admin.refresh_warnings())
        assert "--force" in site.warnings("files")[0]
