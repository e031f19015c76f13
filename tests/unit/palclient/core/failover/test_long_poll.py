"""How long a node may wait for a master, and when a rejected request becomes a long poll."""

from math import inf
from types import SimpleNamespace

import pytest

from palclient.core.failover.long_poll import choose_long_poll, should_long_poll_again
from palclient.core.wire.protocol import MAX_LONG_POLL_S, ErrorReply, LongPoll
from palclient.models import Role
from tests.support.simulated.scripted_triad import (
    make_node_info,
)


@pytest.mark.parametrize(
    "remaining_s, has_responded, wait_s",
    [
        (0, True, None),
        (-2, True, None),
        (0.1, True, 1),
        (4.5, True, 5),
        (inf, True, MAX_LONG_POLL_S),
        (1, False, None),
        (1.9, False, 1),
        (5, False, 4),
        (inf, False, MAX_LONG_POLL_S),
    ],
)
def test_long_poll_ends_before_deadline_unless_node_has_responded(
    remaining_s, has_responded, wait_s
):
    """A node that has not responded yet must do so before the deadline, to show that it is up.

    Its wait is therefore rounded down to whole seconds, not up. A ``wait_s`` of None means no long
    poll.
    """
    expected = None if wait_s is None else LongPoll(wait_s=wait_s, after_term=7)
    assert choose_long_poll(remaining_s, after_term=7, has_responded=has_responded) == expected


@pytest.mark.parametrize(
    "name, master",
    [
        ("electing", None),
        ("electing", Role.PRIMARY),
        ("not-master", None),
        ("unknown", Role.PRIMARY),
    ],
)
@pytest.mark.parametrize("waited_s, expected", [(4.4, False), (4.5, True), (9, True)])
def test_long_poll_is_repeated_if_node_waited_at_least_half_its_time(
    name, master, waited_s, expected
):
    """A node that rejects a long poll much too early must not get another one immediately."""
    attempt = SimpleNamespace(started_at=2, long_poll=LongPoll(wait_s=9, after_term=7))
    rejection = ErrorReply(sender=make_node_info(), name=name, status=503, master=master)
    now = attempt.started_at + waited_s
    assert should_long_poll_again(attempt, rejection, now, failed_term=7) is expected


@pytest.mark.parametrize(
    "master_term, after_term, expected",
    [
        (6, None, True),
        (7, None, True),
        (8, None, False),
        (7, 6, True),
        (7, 7, False),
        (7, 8, False),
    ],
)
def test_redirect_to_failed_master_triggers_one_long_poll(master_term, after_term, expected):
    """A standby that still names the failed master (term 7) is asked to wait for a newer one.

    ``after_term`` is the term that the rejected request already waited past, if any. If that is 7
    or more, another long poll is useless.
    """
    long_poll = None if after_term is None else LongPoll(wait_s=9, after_term=after_term)
    attempt = SimpleNamespace(started_at=0, long_poll=long_poll)
    redirect = ErrorReply(
        sender=make_node_info(term=master_term), name="not-master", status=421, master=Role.PRIMARY
    )
    assert should_long_poll_again(attempt, redirect, now=0, failed_term=7) is expected
