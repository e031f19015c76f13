"""How long ``palclient.seat`` keeps its seat, and how a call restores a lost one."""

import pytest

import palclient
from palclient.client.shared_lease import LINGER_S
from palclient.client.sources.switching import LostLeaseRestorer
from palclient.core.checkout import sleep
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.redirects import IDLE_TIMEOUT_S, TWO_SEATS

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


@pytest.fixture
def seat(scenario):
    """`palclient.seat` for F, which has two seats and an idle timeout."""

    def seat(**arguments):
        lease = palclient.seat("F", **scenario.admin.client_options, **arguments)
        scenario.simulation.track_lease(lease._shared.lease)
        return scenario.simulation.track_lease(lease)

    return seat


def call_repeatedly(scenario, seat, seconds, pause_s=1.9):
    """Make short calls with pauses, and return the IDs of their leases."""
    ids = set()
    for _ in range(int(seconds / pause_s)):
        with seat() as lease:
            ids.add(lease.id)
        scenario.simulation.advance(pause_s)
    return ids


def go_idle(scenario, lease):
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 1)
    assert not lease.valid


def lose_to_outage(scenario, lease):
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    scenario.old_server.is_down = False
    assert not lease.valid


def remove_seat(scenario, lease):
    server = scenario.old_server
    user = lease._record.holder.user
    server.run(server.admin.remove(feature="F", user=user, host=None, force=True))


def test_second_use_restarts_linger_period(scenario):
    """``palclient.seat`` keeps an unused seat for ``LINGER_S``, counted from its latest use."""
    for _ in range(2):
        with palclient.seat("F", **scenario.admin.client_options):
            scenario.simulation.advance(LINGER_S)
        scenario.simulation.advance(LINGER_S / 2)
        assert scenario.old_server.seats_in_use() == 1

    scenario.simulation.advance(LINGER_S)
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("pause_s", [0.1, 1.9])
def test_short_calls_keep_last_seat_from_queue_until_they_end(scenario, seat, pause_s):
    server = scenario.old_server
    scenario.checkout()
    seat().checkin()
    server.checkout("job", queue=True)
    assert len(call_repeatedly(scenario, seat, 8, pause_s)) == 1
    assert server.seats_in_use() == 2

    scenario.simulation.advance(LINGER_S - pause_s + 0.05)
    assert server.seats_in_use() == 1


def test_short_calls_survive_outage(scenario, seat):
    seat().checkin()
    scenario.old_server.is_down = True
    assert len(call_repeatedly(scenario, seat, TTL_S / 2)) == 1


def test_second_checkin_does_not_delay_release(scenario, seat):
    lease = seat()
    for _ in range(2):
        lease.checkin()
        scenario.simulation.advance(LINGER_S * 0.6)
    assert scenario.old_server.seats_in_use() == 0


def test_touch_is_forgotten_when_last_handle_closes(scenario, seat):
    with seat() as lease:
        lease.touch()
        scenario.simulation.advance(IDLE_TIMEOUT_S - 0.5)
    scenario.simulation.advance(1)
    assert seat().id == lease.id


def test_busy_block_that_outlasts_its_handle_is_forgotten(scenario, seat):
    lease = seat()
    with lease.busy():
        lease.checkin()
    assert scenario.stays_valid_over_time(seat(), IDLE_TIMEOUT_S + 1)


def test_touch_of_open_handle_outlasts_other_calls(scenario, seat):
    kept = seat()
    kept.touch()
    seat().checkin()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 1)
    assert not kept.valid


def test_closing_idle_handle_takes_no_seat(scenario, seat):
    with seat() as lease:
        go_idle(scenario, lease)
    lease._session.leases.wake()
    scenario.simulation.advance(1)
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("lose", [go_idle, lose_to_outage])
def test_call_restores_lost_handle_without_second_seat(scenario, seat, lose):
    kept = seat()
    lose(scenario, kept)
    assert seat().id == kept.id
    assert scenario.stays_valid_over_time(kept, 10)
    assert scenario.old_server.seats_in_use() == 1


def test_restoring_untouched_lease_starts_no_idle_timer(scenario, seat):
    kept = seat()
    lose_to_outage(scenario, kept)
    seat().checkin()
    assert scenario.stays_valid_over_time(kept, IDLE_TIMEOUT_S + 1)


def test_call_gets_last_seat_before_its_idle_checkin_has_arrived(scenario, seat):
    scenario.checkout()
    kept = seat()
    kept.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S - 0.1)
    scenario.old_server.is_down = True
    scenario.simulation.advance(1)
    scenario.old_server.is_down = False
    assert seat().id == kept.id


def test_denied_call_does_not_keep_lost_lease_open(scenario, seat):
    kept = seat()
    go_idle(scenario, kept)
    scenario.checkout(count=2)
    with pytest.raises(palclient.SeatsTaken):
        seat()
    kept.checkin()
    scenario.simulation.advance(LINGER_S + 1)
    assert kept._shared.lease.state is palclient.LeaseState.RETURNED


def test_queued_call_outlasts_idle_timeout_and_kept_handle(scenario, seat):
    kept = seat()
    go_idle(scenario, kept)
    other = scenario.checkout(count=2)
    scenario.call_later(5, kept.checkin)
    scenario.call_later(IDLE_TIMEOUT_S + 20, lambda: other.checkin(wait=False))
    lease = seat(wait=None)
    assert lease.id == kept.id
    assert scenario.stays_valid_over_time(lease, IDLE_TIMEOUT_S + 1)


def test_call_does_not_restore_lease_with_reacquire_never(scenario, seat):
    kept = seat(reacquire="never")
    go_idle(scenario, kept)
    assert seat().valid
    assert not kept.valid


def test_call_does_not_restore_removed_lease(scenario, seat):
    """It also stays lost if a borrowed seat could replace the removed one."""
    kept = seat(offline="prefer")
    remove_seat(scenario, kept)
    scenario.simulation.advance(TTL_S / 2)
    scenario.client.borrow("F", for_s=3600)
    assert seat().valid
    assert not kept.valid


@pytest.mark.parametrize("reload_s", [0, 1])
def test_call_does_not_restore_lease_whose_removal_is_unconfirmed(
    scenario, seat, monkeypatch, reload_s
):
    """Either the call or, if the call is delayed, the renewal thread learns of it first."""
    reload_config = LostLeaseRestorer._reload_config

    def reload_slowly(restorer):
        yield from sleep(scenario.simulation.now, scenario.simulation.now + reload_s)
        return (yield from reload_config(restorer))

    monkeypatch.setattr(LostLeaseRestorer, "_reload_config", reload_slowly)
    kept = seat()
    remove_seat(scenario, kept)
    kept._session.leases.suspend(kept._record, claim_at=scenario.simulation.now + 0.5)
    assert seat().valid
    scenario.simulation.advance(10)
    assert not kept.valid
    assert scenario.old_server.seats_in_use() == 1


def test_calls_keep_touched_handle_from_becoming_idle(scenario, seat):
    kept = seat()
    kept.touch()
    call_repeatedly(scenario, seat, 2 * IDLE_TIMEOUT_S, pause_s=IDLE_TIMEOUT_S * 0.6)
    assert not scenario.events_of(palclient.Lost)


def test_restoring_call_uses_its_own_offline_argument(scenario, seat):
    kept = seat(offline="never")
    go_idle(scenario, kept)
    scenario.client.borrow("F", for_s=3600)
    scenario.old_server.is_down = True
    assert seat(timeout=1).is_borrowed


def test_restoring_call_follows_redirect_although_old_server_works(scenario, seat):
    kept = seat()
    go_idle(scenario, kept)
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    assert seat().id == kept.id
    assert new_server.seats_in_use() == 1
    scenario.simulation.advance(1)
    assert scenario.old_server.seats_in_use() == 0
