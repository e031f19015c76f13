"""After the master key is revoked early, a successor waits for the old master's deadline."""

import pytest

from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.etcd_triad.history import create_history
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.triad_control import (
    run_until,
)


@pytest.mark.parametrize("seed", range(1, 6))
@pytest.mark.parametrize("is_renewed", [False, True], ids=["runs out", "is renewed just in time"])
def test_standby_waits_for_master_whose_key_is_revoked_near_expiry(seed, is_renewed):
    """The master is cut off from etcd when its key is revoked, so it serves until its deadline."""
    with create_history(seed, PROFILES["one fault"]) as history:
        world = history.world
        primary, secondary, _ = history.nodes
        for server in history.nodes:
            server.start()
        world.run_until(5)
        primary_store = primary.node.store
        secondary_store = secondary.node.store
        links = {(primary.name, member) for member in MEMBERS}
        heal = history.cut_links(links)
        # Wait until the secondary sees that the master's etcd lease is in its last second.
        run_until(world, lambda: secondary_store.session._master_expiry.token)
        if is_renewed:
            secondary.pause()
            heal()
            primary.loop.start(primary_store._poll())
            valid_until = primary_store._elector.lease_valid_until
            run_until(world, lambda: primary_store._elector.lease_valid_until > valid_until)
            history.cut_links(links)
        history.etcd.state.revoke_all_leases()
        secondary.resume()
        run_until(world, lambda: secondary.may_serve)
        assert not primary.may_serve


def test_takeover_delay_restarts_after_term_that_successor_missed():
    """The primary is frozen throughout the secondary's term, so it never sees that master key."""
    with create_history(seed=1, profile=PROFILES["one fault"]) as history:
        world = history.world
        primary, secondary, _ = history.nodes
        for server in history.nodes:
            server.start()
        world.run_until(5)
        primary.crash()
        history.etcd.state.revoke_all_leases()
        primary.start()
        world.advance(1)
        primary.pause()
        run_until(world, lambda: secondary.may_serve)
        secondary.pause()
        history.etcd.state.revoke_all_leases()
        primary.resume()
        run_until(world, lambda: primary.may_serve)
        assert not secondary.may_serve
