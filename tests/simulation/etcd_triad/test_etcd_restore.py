"""Recovery after etcd is restored from a snapshot."""

import pytest

from palserver.triad.monitoring.clock_exchange import PUBLISH_INTERVAL_S, TOLERANCE_S
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad.history import create_history
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.triad_control import restore_etcd

pytestmark = pytest.mark.long


def test_interrupted_repair_does_not_revive_returned_seat():
    """etcd is restored from a snapshot that still has a borrowed seat that was since returned.

    The servers repair etcd from their newer local copies. Even if that is interrupted, the seat
    must stay free, or it could be blocked for weeks.
    """
    with create_history(seed=1, profile=PROFILES["one fault"]) as history:
        world = history.world
        etcd = history.etcd
        client, *_ = history.clients
        for server in history.nodes:
            server.start()
        world.run_until(5)

        seat_id = client.borrow(FEATURE, for_s=3600, timeout_s=5.0, on_done=lambda *_: None)
        world.run_until(7)
        snapshot = etcd.state.snapshot()
        assert history.nodes[0].table.first_seat(seat_id)

        client.return_borrowed(seat_id)
        world.run_until(9)

        def drop_first_repair_response(sender, events):
            # The repair rewrites the table's metadata. Drop that server's write responses for 4 s.
            if any(key.endswith(b"table/meta") for key, _ in events) and not interrupted_servers:
                interrupted_servers.append(sender)
                etcd.lost_responses.add(sender)
                world.after(4, etcd.lost_responses.clear)

        interrupted_servers = []
        etcd.on_write = drop_first_repair_response
        restore_etcd(history, snapshot)
        world.run_until(35)

        (master,) = [server for server in history.nodes if server.may_serve]
        assert interrupted_servers
        assert not master.table.first_seat(seat_id)


def test_clock_readings_in_restored_snapshot_are_ignored():
    """An etcd snapshot has outdated readings of the servers' clocks, which must not count as skew.

    Otherwise the master would keep expired borrowed seats and warn about clock skew.
    """
    with create_history(seed=1, profile=PROFILES["one fault"]) as history:
        world = history.world
        primary, *_ = history.nodes
        for server in history.nodes:
            server.start()
        world.run_until(5)
        snapshot = history.etcd.state.snapshot()
        world.run_until(PUBLISH_INTERVAL_S + 10)
        restore_etcd(history, snapshot)
        for _ in range(40):
            world.advance(0.5)
            local_clock = primary.node.clock_monitor.local
            clocks = list(primary.node.store.clock_exchange.offsets_by_server.values())
            assert all(abs(clock.wall_s - local_clock.wall_s) < TOLERANCE_S for clock in clocks)
        # Current readings from all servers have arrived by now.
        assert len(clocks) == len(history.nodes)
