"""When each node is due for an attempt during a search for the master."""

import pytest

from palclient.core.failover.attempt_schedule import NodeRetrySchedule


@pytest.mark.parametrize("now, due_nodes", [(-5, [2]), (-4, [2, 0, 1]), (3, [2, 0, 1])])
def test_only_first_node_is_due_during_head_start(now, due_nodes):
    """Until ``head_start_until``, only the preferred node (2) may be sent a request.

    The times are negative because a monotonic clock has an arbitrary origin.
    """
    schedule = NodeRetrySchedule((2, 0, 1), head_start_until=-4, once=False)
    assert list(schedule.iter_due_nodes(now)) == due_nodes


@pytest.mark.parametrize("once, due_nodes", [(False, [0, 1]), (True, [1])])
def test_allow_all_nodes_includes_tried_node_only_with_retries(once, due_nodes):
    """``allow_all_nodes`` ends all delays, but with ``once`` a node is never tried twice."""
    schedule = NodeRetrySchedule((0, 1), head_start_until=5, once=once)
    schedule.record_attempt(node=0, retry_at=5, next_node_at=5)
    schedule.allow_all_nodes(now=1)
    assert list(schedule.iter_due_nodes(now=1)) == due_nodes


@pytest.mark.parametrize("once", [False, True])
def test_tried_node_can_be_expedited_only_with_retries(once):
    """``expedite`` moves a node's retry forward, unless ``once`` allows only one attempt."""
    schedule = NodeRetrySchedule((0,), head_start_until=0, once=once)
    schedule.record_attempt(node=0, retry_at=5, next_node_at=5)
    assert schedule.expedite(node=0, now=1) is (not once)
    assert schedule.is_exhausted is once
