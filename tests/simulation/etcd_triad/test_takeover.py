"""After the master key is revoked early, a successor waits for the old master's deadline."""

import pytest

from palserver.triad.election.last_election import ELECTION_FILE
from palserver.triad.ha_loop import HaLoop
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.etcd_triad.history import create_history
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.triad_control import (
    run_until,
)


@pytest.mark.parametrize("seed", range(1, 6))
@pytest.mark.parametrize("is_renewed", [False, True], ids=["runs out", "is renewed just in time"])
def test_standby_waits_for_master_whose_key_is_revoked_near_expiry(seed, is_renewed):
    """A master that is cut off from etcd serves until its deadline, even if its key is revoked.

    The standby must not take over before then, or there would be two masters.
    """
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
            # The master renews just in time, while the secondary is frozen. The expiry that the
            # secondary has observed is now too early.
            secondary.pause()
            heal()
            second_loop = HaLoop(primary_store)  # The first still waits for a lost response.
            second_loop._quorum_valid_until = primary_store.elector.lease_valid_until
            primary.loop.start(second_loop._poll())
            valid_until = primary_store.elector.lease_valid_until
            run_until(world, lambda: primary_store.elector.lease_valid_until > valid_until)
            history.cut_links(links)

        # Revoking the leases deletes the master key.
        history.etcd.state.revoke_all_leases()
        secondary.resume()
        run_until(world, lambda: secondary.may_serve)
        assert not primary.may_serve


def test_takeover_delay_restarts_after_term_that_successor_missed():
    """A successor must wait for the last master's lease, even if it never saw that master.

    If it only finished its wait for an earlier master, two servers would serve together.
    """
    with create_history(seed=1, profile=PROFILES["one fault"]) as history:
        world = history.world
        primary, secondary, _ = history.nodes
        for server in history.nodes:
            server.start()
        world.run_until(5)

        # Delete the master key. The restarted primary starts to wait for the old term to expire.
        primary.crash()
        (primary.state_dir / ELECTION_FILE).unlink()  # Otherwise, it would release that term.
        history.etcd.state.revoke_all_leases()
        primary.start()
        world.advance(1)

        # While the primary is frozen, the secondary becomes master, and loses its key too.
        primary.pause()
        run_until(world, lambda: secondary.may_serve)
        secondary.pause()
        history.etcd.state.revoke_all_leases()

        primary.resume()
        run_until(world, lambda: primary.may_serve)
        assert not secondary.may_serve
