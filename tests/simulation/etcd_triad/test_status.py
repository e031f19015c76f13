"""What the status says about stopping a machine, and whose clock ends a license."""

import pytest

from palserver.model.requests import Checkout, ClientCall
from palserver.triad.election import readiness
from palserver.triad.health_exchange import read_peer_health
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.etcd_triad.stepping import (
    WHOLE,
    run_until,
    serving,
    start,
    states,
    status,
    wait,
    warnings,
)
from tests.simulation.fake_triad.history import FEATURE

YEAR_S = 365 * 86_400


@pytest.mark.parametrize("number", [0, 1, 2], ids=["master", "secondary", "tertiary"])
def test_a_server_whose_member_does_not_vote_is_no_standby_and_warns(number):
    with serving() as history:
        server = history.nodes[number]
        history.etcd.stop(MEMBERS[number])
        wait(history, 1.5)
        assert readiness.MEMBER_NOT_VOTING_WARNING not in warnings(server)
        wait(history, 6)
        # Without the master's member, neither of the other two machines may be stopped.
        wanted = ["master", *("starting" if number in {0, n} else "standby" for n in (1, 2))]
        assert states(history) == wanted
        assert status(server)["master"] == "primary"
        assert status(server)["quorum"] is True
        assert [
            each for each in history.nodes if readiness.MEMBER_NOT_VOTING_WARNING in warnings(each)
        ] == [server]
        history.etcd.heal(MEMBERS[number])
        run_until(history.world, lambda: states(history) == WHOLE)
        wait(history, 1)
        assert readiness.MEMBER_NOT_VOTING_WARNING not in warnings(server)


def test_no_single_member_is_blamed_for_the_loss_of_the_quorum():
    with serving() as history:
        history.etcd.stop(MEMBERS[0])
        history.etcd.stop(MEMBERS[2])
        wait(history, 12)
        secondary = history.nodes[1]
        assert "etcd has no quorum" in warnings(secondary)[0]
        assert readiness.MEMBER_NOT_VOTING_WARNING not in warnings(secondary)
        history.etcd.heal(MEMBERS[0])
        run_until(history.world, lambda: states(history)[2] == "starting")
        assert readiness.MEMBER_NOT_VOTING_WARNING not in warnings(history.nodes[2])


def test_a_primary_takes_over_only_when_its_member_votes():
    with serving(primary_is_master=True) as history:
        primary = history.nodes[0]
        primary.crash()
        history.etcd.stop(MEMBERS[0])
        run_until(history.world, lambda: states(history) == ["master", "standby"])
        start(primary)
        wait(history, 5)
        assert states(history) == ["starting", "master", "standby"]
        history.etcd.heal(MEMBERS[0])
        run_until(history.world, lambda: states(history) == WHOLE)


def test_only_the_secondary_needs_the_table():
    with serving() as history:
        for server in history.nodes[1:]:
            server.crash()
            start(server)
            server.node.store._table_watch.ensure_running = lambda: None
        wait(history, 3)
        assert states(history) == ["master", "starting", "standby"]


def test_a_secondary_that_stays_behind_is_no_standby():
    with serving() as history:
        primary, secondary, _ = history.nodes
        store = secondary.node.store
        follow, store._table_watch.ensure_running = store._table_watch.ensure_running, lambda: None
        secondary.loop.start(store._table_watch.stop())
        wait(history, 0.1)
        assert take(history, primary) == 201
        wait(history, 2)
        assert states(history) == WHOLE
        wait(history, 3)
        assert states(history)[1] == "starting"
        assert warnings(secondary) == [readiness.REPLICA_LAG_WARNING]
        store._table_watch.ensure_running = follow
        run_until(history.world, lambda: states(history) == WHOLE)


def test_a_secondary_whose_license_lacks_the_running_tertiary_is_no_standby():
    with serving() as history:
        _, secondary, tertiary = history.nodes
        secondary.crash()
        secondary.install(secondary.license.replace(str(tertiary.port), "27009"))
        start(secondary)
        secondary.node.store.prober.server_lines = {}
        wait(history, 3)
        assert states(history) == ["master", "starting", "standby"]
        assert not secondary.inspect(secondary.node.store.view).is_ready
        assert readiness.LICENSE_MISMATCH_WARNING in warnings(secondary)


def test_nobody_can_take_over_in_a_full_etcd():
    with serving() as history:
        store = history.nodes[1].node.store
        store.etcd_health.is_full = True
        assert not history.nodes[1].inspect(store._build_view).is_ready


def test_a_server_that_holds_back_for_a_former_server_is_no_standby():
    with serving() as history:
        history.nodes[1].node.suspension_reason = "Another server serves these seats."
        assert states(history) == ["master", "starting", "standby"]


def test_a_console_calls_no_server_a_standby_before_that_has_said_so():
    with serving() as history:
        primary = history.nodes[0]
        heard = primary.inspect(lambda: read_peer_health(primary.node.store))
        assert [each.health for each in heard.values()] == ["starting"] * 2


def take(history, server):
    """Return the status with which a server answers a checkout."""
    holder = {"user": "ann", "host": "pc7"}
    request = Checkout(
        id=f"{history.world.now}", feature=FEATURE, version="0", count=1, holder=holder
    )
    answers = []
    server.loop.enter(lambda: answers.append(server.node.handle_call(ClientCall(request=request))))
    run_until(history.world, lambda: answers and answers[0].done())
    return answers[0].result().status


@pytest.mark.parametrize(
    "years, is_served",
    [
        ((20, 0, 0), True),
        ((0, 20, 20), False),
        ((0, 20, 0), True),
        ((20, 20, 0), False),
        ((20, 0, 1), False),
        ((0, 20, 21), True),
    ],
)
def test_two_clocks_that_agree_decide_whether_the_license_has_ended(years, is_served):
    with serving("31-dec-2035") as history:
        for server, ahead in zip(history.nodes, years, strict=True):
            server.skew_s = ahead * YEAR_S
        wait(history, 4)
        master = history.nodes[0]
        assert (take(history, master) == 201) is is_served
        assert master.inspect(master.node.health) == ("master" if is_served else "unlicensed")
        assert any("expired" in each for each in warnings(master)) is not is_served
        is_outvoted = years[0] != years[1] == years[2]
        assert any("according to that time" in each for each in warnings(master)) is is_outvoted


def test_the_clock_of_a_lost_master_still_counts_against_its_successor():
    with serving("31-dec-2035") as history:
        primary, secondary, _ = history.nodes
        secondary.skew_s = 20 * YEAR_S
        wait(history, 2)
        primary.crash()
        run_until(history.world, lambda: secondary.may_serve)
        assert take(history, secondary) == 201


def test_the_clocks_are_compared_before_a_new_master_serves_its_parked_requests():
    with serving() as history:
        secondary = history.nodes[1]
        wait(history, 1)
        secondary.skew_s = 20 * YEAR_S
        secondary.inspect(secondary.node.on_cluster_change)
        assert secondary.node.clock_monitor.find_overruling_clock(
            secondary.node.clock_monitor.local.wall_s
        )


def test_a_master_that_restarts_with_a_wrong_clock_denies_nobody():
    with serving("31-dec-2035", primary_is_master=True) as history:
        primary = history.nodes[0]
        primary.crash()
        primary.skew_s = 20 * YEAR_S
        start(primary)
        run_until(history.world, lambda: primary.may_serve)
        assert take(history, primary) == 201
