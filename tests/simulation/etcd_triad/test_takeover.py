"""Directed histories of a master key that is revoked near the end of its lease."""

import pytest

from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.etcd_triad.history import prepared
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.stepping import (
    run_until,
)


@pytest.mark.parametrize("seed", range(1, 6))
@pytest.mark.parametrize("is_renewed", [False, True], ids=["runs out", "is renewed just in time"])
def test_a_standby_that_saw_the_last_second_waits_for_the_master(seed, is_renewed):
    """The master is cut off when its key goes, so it serves until its own deadline."""
    with prepared(seed, PROFILES["one fault"]) as history:
        world, (primary, secondary, _) = history.world, history.nodes
        for server in history.nodes:
            server.start()
        world.run_until(5)
        own, other = primary.node.store, secondary.node.store
        links = {(primary.name, member) for member in MEMBERS}
        heal = history._cut_links(links)
        run_until(world, lambda: other.session._master_expiry.token)
        if is_renewed:
            secondary.pause()
            heal()
            primary.loop.start(own._poll())
            valid_until = own._elector.lease_valid_until
            run_until(world, lambda: own._elector.lease_valid_until > valid_until)
            history._cut_links(links)
        history.faults["revoke_early"](history, (0.1,))
        secondary.thaw()
        run_until(world, lambda: secondary.may_serve)
        assert not primary.may_serve


def test_the_wait_begins_anew_after_a_term_that_the_successor_has_not_seen():
    """It finds no master key before and after that term."""
    with prepared(1, PROFILES["one fault"]) as history:
        world, (primary, secondary, _) = history.world, history.nodes
        for server in history.nodes:
            server.start()
        world.run_until(5)
        primary.crash()
        history.faults["revoke_early"](history, (0.1,))
        primary.start()
        world.run_until(world.now + 1)
        primary.pause()
        run_until(world, lambda: secondary.may_serve)
        secondary.pause()
        history.faults["revoke_early"](history, (0.1,))
        primary.thaw()
        run_until(world, lambda: primary.may_serve)
        assert not secondary.may_serve
