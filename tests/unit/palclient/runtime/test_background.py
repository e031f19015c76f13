"""A cancelled background call passes its result to the discard callback."""

import threading

from palclient.runtime.background import BackgroundCall
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until


def test_result_arriving_after_cancel_is_discarded():
    may_finish = threading.Event()
    discarded = []
    call = BackgroundCall(lambda: may_finish.wait(WAIT_TIMEOUT_S) and "seat", discarded.append)
    call.cancel()
    may_finish.set()
    wait_until(lambda: call.is_done, "the call ends")

    assert discarded == ["seat"]


def test_cancel_after_completion_passes_result_to_cleanup_callback_once():
    """Nobody will use a canceled call's result, such as a seat, so the callback must release it."""
    discarded = []
    call = BackgroundCall(lambda: "seat", discarded.append)
    wait_until(lambda: call.is_done, "the call ends")

    assert discarded == []

    call.cancel()
    call.cancel()
    assert discarded == ["seat"]
