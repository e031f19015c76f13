"""The end of leases: found in order, in pieces, and without the cost of renewals."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st

from palserver.licensing.tracking.expiry import MAX_EXPIRY_CHECKS, LeaseExpirySchedule
from palserver.model.timing import NEVER

LEASES = st.sampled_from("abcde")
TTL_S = 10.0


# The end that the heap has is older than the end that has come.
@example([("renew", "a", 0.0), ("renew", "a", 1.0), ("return", "b", 8.0), ("return", "b", 4.0)])
@given(
    st.lists(
        st.tuples(st.sampled_from(["renew", "return"]), LEASES, st.floats(min_value=0, max_value=4))
    )
)
def test_each_lease_ends_a_ttl_after_its_last_renewal(steps: list[tuple[str, str, float]]) -> None:
    """E3: compared with a dictionary that is searched from end to end."""
    ends, expected, now = LeaseExpirySchedule(), dict[str, float](), 0.0
    for kind, lease, pause_s in steps:
        now += pause_s
        due = {each for each, end in expected.items() if end <= now}
        assert not due or ends.next_check_at <= now
        assert set(ends.pop_expired(now)) == due
        expected = {each: end for each, end in expected.items() if each not in due}
        if kind == "renew":
            ends.set_expiry(lease, now + TTL_S)
            expected[lease] = now + TTL_S
        else:
            ends.discard(lease)
            expected.pop(lease, None)
        assert ends.next_check_at <= min(expected.values(), default=NEVER)


def test_many_leases_end_in_pieces() -> None:
    """A client that dies with 2,500 leases delays no heartbeat."""
    ends = LeaseExpirySchedule()
    for number in range(2 * MAX_EXPIRY_CHECKS + 500):
        ends.set_expiry(str(number), 1.0)
    pieces = []
    while ends.next_check_at <= 2.0:
        pieces.append(len(list(ends.pop_expired(2.0))))
    assert pieces == [MAX_EXPIRY_CHECKS, MAX_EXPIRY_CHECKS, 500]


def test_returned_leases_need_no_memory() -> None:
    """A master that serves a thousand checkouts a second keeps no entry of each for a ttl."""
    ends = LeaseExpirySchedule()
    for number in range(10 * MAX_EXPIRY_CHECKS):
        ends.set_expiry(str(number), 1.0)
        ends.discard(str(number))
    assert len(ends._heap) <= MAX_EXPIRY_CHECKS + 1
