"""On free-threaded Python, a new thread inherits the context variables of its creator."""

import threading
from contextvars import ContextVar, copy_context
from functools import partial
from queue import SimpleQueue

import pytest

from fakeserver import FakeTriad
from palclient import Client, ClientClosed, Waiting
from palclient.events import Resumed
from palclient.runtime.background import BackgroundCall
from palclient.runtime.event_dispatch import ThreadEventDispatcher
from palclient.transport import is_urgent
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S, wait_until

pytestmark = pytest.mark.real


@pytest.fixture(autouse=True)
def inherit_context(monkeypatch):
    """Imitate ``-X thread_inherit_context=1`` on every Python."""
    start = threading.Thread.start

    def start_in_copied_context(thread):
        thread.run = partial(copy_context().run, thread.run)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_in_copied_context)


@pytest.fixture
def full_triad():
    """A triad whose only seat is taken."""
    with FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        with Client(triad.servername) as holder, holder.checkout("X"):
            yield triad


@pytest.mark.parametrize("is_request_first", [False, True], ids=["after", "before"])
def test_listener_request_is_independent_of_cancelled_call(full_triad, is_request_first):
    """The dialog's queued checkout reports the first event, and so starts the event thread."""
    is_queued = threading.Event()
    may_request = threading.Event()
    outcomes = SimpleQueue()

    def listener(event):
        if isinstance(event, Waiting) and not is_queued.is_set():
            is_queued.set()
            may_request.wait(WAIT_TIMEOUT_S)
            try:
                outcomes.put(client.usage()[0].total)
            except ClientClosed as error:
                outcomes.put(error)

    def request_from_listener():
        may_request.set()
        assert outcomes.get(timeout=WAIT_TIMEOUT_S) == 1

    def cancel_call():
        call.cancel()
        wait_until(lambda: call.is_done, "the call is cancelled")
        with pytest.raises(ClientClosed):
            call.pop_result()

    with Client(full_triad.servername, on_event=listener) as client:
        call = BackgroundCall(partial(client.checkout, "X", wait=None))
        assert is_queued.wait(WAIT_TIMEOUT_S)
        if is_request_first:
            request_from_listener()
            cancel_call()
        else:
            cancel_call()
            request_from_listener()


def test_event_thread_inherits_application_context_but_not_urgency():
    """Error trackers keep the current user in a context variable."""
    user = ContextVar("user", default=None)
    dispatcher = ThreadEventDispatcher()
    values = SimpleQueue()

    def report_from_renewal_thread():
        user.set("ann")
        is_urgent.set(True)
        dispatcher.deliver([lambda _: values.put((user.get(), is_urgent.get()))], Resumed(gap_s=3))

    copy_context().run(report_from_renewal_thread)
    dispatcher.stop()
    assert values.get(timeout=WAIT_TIMEOUT_S) == ("ann", False)
