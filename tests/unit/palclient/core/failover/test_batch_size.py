"""How the number of lease IDs per request adapts to timeouts and responses."""

from __future__ import annotations

import pytest

from palclient.core.failover.batch_size import (
    INITIAL_SUCCESS_THRESHOLD,
    MAX_SUCCESS_THRESHOLD,
    SINGLE_PACKET_BATCH_SIZE,
    UNLIMITED,
    AdaptiveBatchSize,
)
from palclient.core.wire.protocol import MAX_IDS, CheckinRequest, RenewRequest


def after_successes(batch: AdaptiveBatchSize, count: int) -> AdaptiveBatchSize:
    """Return the adaptive batch size after ``count`` full batches have succeeded."""
    for _ in range(count):
        batch = batch.after_response(batch.limit)
    return batch


def test_timeouts_halve_batch_limit_down_to_one() -> None:
    """The second timeout goes further, straight to a size that fits in one packet."""
    batch = UNLIMITED
    limits = []
    for size in (40, 20, 8, 4, 2, 1, 1):
        batch = batch.after_timeout(size)
        limits.append(batch.limit)
    assert limits == [20, SINGLE_PACKET_BATCH_SIZE, 4, 2, 1, 1, 1]


def test_batch_limit_doubles_after_enough_successes() -> None:
    batch = UNLIMITED.after_timeout(40)
    # The limit is now 20. Only full batches count as successes.
    assert batch.after_response(19) is batch
    assert after_successes(batch, INITIAL_SUCCESS_THRESHOLD - 1).limit == 20
    assert after_successes(batch, INITIAL_SUCCESS_THRESHOLD).limit == 40
    assert after_successes(batch, 6 * INITIAL_SUCCESS_THRESHOLD).limit == MAX_IDS


def test_failed_increase_raises_success_threshold() -> None:
    """Each timeout at size 40 restores size 20, and requires more successes before the next try."""
    batch = UNLIMITED.after_timeout(40)
    thresholds = []
    for _ in range(6):
        batch = after_successes(batch, batch.success_threshold).after_timeout(40)
        assert batch.limit == 20
        thresholds.append(batch.success_threshold)
    assert thresholds == [16, 64, 256, 1024, MAX_SUCCESS_THRESHOLD, MAX_SUCCESS_THRESHOLD]


def test_timeout_at_previously_working_size_reduces_limit() -> None:
    """Batches of 20 have succeeded, but the network path may have changed since."""
    batch = after_successes(UNLIMITED.after_timeout(40), INITIAL_SUCCESS_THRESHOLD)
    assert batch.after_timeout(20).limit == SINGLE_PACKET_BATCH_SIZE


def test_late_response_to_large_batch_removes_limit() -> None:
    """The response shows that the timeout was caused by the server, not by the batch's size."""
    assert UNLIMITED.after_timeout(40).after_response(40) is UNLIMITED


@pytest.mark.parametrize(
    "request_class, limit, expected_size",
    [
        (RenewRequest, 20, 20),
        (CheckinRequest, MAX_IDS, 50),
        (CheckinRequest, 20, SINGLE_PACKET_BATCH_SIZE),
        (CheckinRequest, 2, 2),
    ],
)
def test_reduced_limit_truncates_renewal_and_fits_checkin_in_one_packet(
    request_class, limit, expected_size
):
    request = request_class(ids=tuple(f"id-{number}" for number in range(50)))
    assert AdaptiveBatchSize(limit=limit).next_batch(request).ids == request.ids[:expected_size]


@pytest.mark.parametrize(
    "limit, last_good_limit, size, expected",
    [(MAX_IDS, 0, 41, 20), (7, 0, 7, 3), (40, 20, 6, 3), (40, 20, 21, 20)],
)
def test_timeout_restores_smaller_working_limit_or_halves_size(
    limit, last_good_limit, size, expected
):
    """After a timeout of a batch, use the last good limit if smaller, or else half its size.

    A ``last_good_limit`` of 0 means that there is none.
    """
    batch = AdaptiveBatchSize(limit=limit, last_good_limit=last_good_limit)
    assert batch.after_timeout(size).limit == expected


def test_single_packet_limit_doubles_only_after_max_ids_have_been_sent():
    # Two timeouts reduce the limit to a batch that fits in one packet.
    batch = UNLIMITED.after_timeout(40).after_timeout(20)
    batch_count = MAX_IDS // SINGLE_PACKET_BATCH_SIZE
    assert after_successes(batch, batch_count - 1).limit == SINGLE_PACKET_BATCH_SIZE
    assert after_successes(batch, batch_count).limit == 2 * SINGLE_PACKET_BATCH_SIZE
