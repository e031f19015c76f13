"""Clients accept a triad whose three machines were rolled back, but never a deposed master."""

import shutil

import pytest

from fakeserver.faults.stale_master import respond_as_stale_master
from palserver.wire import codec
from tests.simulation.etcd_triad.stepping import (
    WHOLE,
    run_until,
    serving,
    start,
    states,
    status,
    wait,
)
from tests.simulation.fake_triad.history import FEATURE
from tests.simulation.fake_triad.nodes import read_call

pytestmark = pytest.mark.long


@pytest.fixture
def history():
    with serving() as history:
        for server in history.nodes:
            server.uses_wire = True
        yield history


def find_master(history):
    run_until(history.world, lambda: sorted(states(history)) == WHOLE)
    return next(server for server in history.nodes if server.may_serve)


def fail_over(history):
    """Return the deposed master, which runs again as a standby."""
    old = find_master(history)
    old.crash()
    run_until(history.world, lambda: "master" in states(history))
    start(old)
    find_master(history)
    return old


def check_out(history, client, timeout_s=2.0):
    """Return the checkout's error, or None."""
    errors = []
    client.checkout(FEATURE, 1, timeout_s, 0.0, lambda _, error: errors.append(error))
    wait(history, timeout_s + 1)
    return errors[0]


# After one failover, the reverted triad elects another master in the very term that clients know.
@pytest.mark.parametrize("failovers", [1, 3])
def test_leases_recover_after_all_three_disks_are_reverted(history, tmp_path, failovers):
    early, late, *_ = history.clients
    assert check_out(history, early) is None
    snapshot = history.etcd.state.snapshot()
    for server in history.nodes:
        shutil.copytree(server.state_dir, tmp_path / server.name)
    for _ in range(failovers):
        fail_over(history)
    assert check_out(history, late) is None
    assert not history.checks.violations

    for server in history.nodes:
        server.lose_disk()
        shutil.copytree(tmp_path / server.name, server.state_dir, dirs_exist_ok=True)
    history.etcd.state.restore(snapshot)
    for server in history.nodes:
        start(server)
    master = find_master(history)
    error = check_out(history, late)
    assert "rollback" in error.message
    assert "firewall" not in error.advice
    wait(history, 25)
    assert early.valid_seats() == 1
    assert late.valid_seats() == 1
    assert master.node.seats_in_use(FEATURE) == 2
    noticed = {each.checker for each in history.checks.violations}
    assert ("false rollback" in noticed) == (failovers > 1)

    fail_over(history)
    assert check_out(history, late) is None


@pytest.mark.parametrize("reaches_tertiary", [False, True])
def test_a_deposed_master_that_keeps_granting_is_never_accepted(history, reaches_tertiary):
    holder, client, *_ = history.clients
    deposed = fail_over(history)
    for _ in range(history.profile.seats):
        assert check_out(history, holder) is None
    assert check_out(history, client).reason == "seats-taken"

    def grant_everything(_key, request, reply):
        own = deposed.inspect(deposed.node.common_response_fields) | status(deposed)
        answer = respond_as_stale_master(read_call(request).request, own)
        reply(answer.status, codec.write_reply(answer.status, answer.body).body)

    deposed.ask = grant_everything
    hidden = ["secondary"] if reaches_tertiary else ["secondary", "tertiary"]
    history.world.conditions.cut.update((client.name, name) for name in hidden)
    assert "stale master" in str(check_out(history, client, timeout_s=40))
    assert not history.checks.violations
