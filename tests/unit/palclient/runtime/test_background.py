"""A call in the background whose owner has cancelled it leaves no result behind."""

import threading

from palclient.runtime.background import BackgroundCall
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until


def test_a_seat_that_arrives_just_after_cancel_is_discarded():
    arrives, discarded = threading.Event(), []
    call = BackgroundCall(lambda: arrives.wait(WAIT_TIMEOUT_S) and "seat", discarded.append)
    call.cancel()
    arrives.set()
    wait_until(lambda: call.is_done, "the call ends")
    assert discarded == ["seat"]


def test_a_seat_that_arrived_just_before_cancel_is_discarded_once():
    discarded = []
    call = BackgroundCall(lambda: "seat", discarded.append)
    wait_until(lambda: call.is_done, "the call ends")
    assert discarded == []
    call.cancel()
    call.cancel()
    assert discarded == ["seat"]
