"""The schedule that finds expired leases in bounded batches."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st

from palserver.licensing.tracking.expiry import MAX_EXPIRY_CHECKS, LeaseExpirySchedule
from palserver.model.timing import NEVER

LEASE_IDS = st.sampled_from("abcde")
TTL_S = 10.0


# The lease expires while its heap entry still has the time from before the renewal.
@example([("renew", "a", 0.0), ("renew", "a", 1.0), ("return", "b", 8.0), ("return", "b", 4.0)])
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["renew", "return"]), LEASE_IDS, st.floats(min_value=0, max_value=4)
        )
    )
)
def test_lease_expires_one_ttl_after_last_renewal(steps: list[tuple[str, str, float]]) -> None:
    """Compare the schedule with a plain dictionary of expiry times, over random steps."""
    schedule = LeaseExpirySchedule()
    expected = dict[str, float]()
    now = 0.0
    for action, lease, pause_s in steps:
        now += pause_s
        due = {lease_id for lease_id, expiry in expected.items() if expiry <= now}
        assert not due or schedule.next_check_at <= now
        assert set(schedule.pop_expired(now)) == due
        expected = {
            lease_id: expiry for lease_id, expiry in expected.items() if lease_id not in due
        }
        if action == "renew":
            schedule.set_expiry(lease, now + TTL_S)
            expected[lease] = now + TTL_S
        else:
            schedule.discard(lease)
            expected.pop(lease, None)
        assert schedule.next_check_at <= min(expected.values(), default=NEVER)


def test_many_leases_expire_in_bounded_batches() -> None:
    """A client that crashes with thousands of leases must not delay the master's heartbeats."""
    schedule = LeaseExpirySchedule()
    for number in range(2 * MAX_EXPIRY_CHECKS + 500):
        schedule.set_expiry(str(number), 1.0)
    batch_sizes = []
    while schedule.next_check_at <= 2.0:
        batch_sizes.append(len(list(schedule.pop_expired(2.0))))
    assert batch_sizes == [MAX_EXPIRY_CHECKS, MAX_EXPIRY_CHECKS, 500]


def test_discarded_leases_do_not_accumulate_in_heap() -> None:
    schedule = LeaseExpirySchedule()
    for number in range(10 * MAX_EXPIRY_CHECKS):
        schedule.set_expiry(str(number), 1.0)
        schedule.discard(str(number))
    assert len(schedule._heap) <= MAX_EXPIRY_CHECKS + 1


def test_shortened_lease_expires_before_lease_that_was_ahead_of_it() -> None:
    schedule = LeaseExpirySchedule()
    schedule.set_expiry("other", 50.0)
    schedule.set_expiry("shortened", 100.0)
    schedule.set_expiry("shortened", 10.0)
    assert list(schedule.pop_expired(10.0)) == ["shortened"]


def test_leases_expire_in_order_after_heap_is_rebuilt() -> None:
    schedule = LeaseExpirySchedule()
    schedule.set_expiry("late", 50.0)
    schedule.set_expiry("early", 10.0)
    for number in range(2 * MAX_EXPIRY_CHECKS):  # Enough stale entries to cause a rebuild.
        schedule.set_expiry(str(number), 100.0)
        schedule.discard(str(number))
    assert list(schedule.pop_expired(50.0)) == ["early", "late"]
