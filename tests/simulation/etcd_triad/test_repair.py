"""Directed histories of a restored etcd."""

import pytest

from palserver.triad.monitoring.clock_exchange import PUBLISH_INTERVAL_S, TOLERANCE_S
from tests.simulation.etcd_triad.history import prepared
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.fake_triad.history import FEATURE

pytestmark = pytest.mark.long


def test_a_repair_that_is_interrupted_brings_no_returned_seat_back():
    """The snapshot has it. A borrowed one would stay taken for weeks."""
    with prepared(1, PROFILES["one fault"]) as history:
        world, etcd, (client, *_) = history.world, history.etcd, history.clients
        for server in history.nodes:
            server.start()
        world.run_until(5)
        seat = client.borrow(FEATURE, 3600, 5.0, lambda *_: None)
        world.run_until(7)
        history.snapshots.append(etcd.state.snapshot())
        assert history.nodes[0].table.first_seat(seat)
        client.return_borrowed(seat)
        world.run_until(9)

        def lose_the_answer(sender, events):
            if any(key.endswith(b"table/meta") for key, _ in events) and not lost:
                lost.append(sender)
                etcd.unanswered.add(sender)
                world.after(4, etcd.unanswered.clear)

        lost, etcd.on_write = [], lose_the_answer
        history.faults["restore"](history, (0.9, 0.0, 0.5, 0.0))
        world.run_until(35)
        (master,) = [each for each in history.nodes if each.may_serve]
        assert lost
        assert not master.table.first_seat(seat)


def test_the_times_in_a_snapshot_are_not_taken_for_the_present():
    """The master would keep ended loans, and warn of clocks that differ."""
    with prepared(1, PROFILES["one fault"]) as history:
        world, (primary, *_) = history.world, history.nodes
        for server in history.nodes:
            server.start()
        world.run_until(5)
        history.snapshots.append(history.etcd.state.snapshot())
        world.run_until(PUBLISH_INTERVAL_S + 10)
        history.faults["restore"](history, (0.9, 0.0, 0.5, 0.0))
        for _ in range(40):
            world.run_until(world.now + 0.5)
            own, *others = (
                primary.node.clock_monitor.local,
                *primary.node.store.clock_exchange.offsets_by_server.values(),
            )
            assert all(abs(each.wall_s - own.wall_s) < TOLERANCE_S for each in others)
        assert len(others) == len(history.nodes)
