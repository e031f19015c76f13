"""Interrupt palclient with Ctrl-C at every point where the interpreter checks for signals.

These points are the start of each function and the return from each C call.
"""

from __future__ import annotations

import gc
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count, takewhile
from types import FrameType

import pytest

import palclient
from fakeserver import FakeTriad
from palclient import Acquired, Client, Lease, checkout
from palclient.client.client import default_client
from palclient.events import Event
from palclient.values import Value
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster

pytestmark = pytest.mark.long

PACKAGE = palclient.__path__[0]
SET_MEMBERS = Value.__init__.__code__
ROOM = 5000  # seats: more than there are points to interrupt


class CtrlC:
    """Profile function that raises KeyboardInterrupt once, at a given call of our code.

    It then removes itself. Calls that a value makes while it sets its members are not counted: an
    interrupt there has the same effect as one in its ``__post_init__``, which follows.
    """

    def __init__(self, moment: int) -> None:
        self._left = moment
        self.during = "checkout"
        self.where = ""

    def __call__(self, frame: FrameType, event: str, _argument: object) -> None:
        """Handle a profile event of the interpreter."""
        if (
            event in ("call", "c_return")
            and frame.f_code.co_filename.startswith(PACKAGE)
            and frame.f_code is not SET_MEMBERS
            and not is_finalizing(frame)
        ):
            self._left -= 1
            if not self._left:
                self.where = f"{self.during}: {frame.f_code.co_qualname}, line {frame.f_lineno}"
                sys.setprofile(None)
                raise KeyboardInterrupt


def is_finalizing(frame: FrameType | None) -> bool:
    """Return whether this frame is in a finalizer, where Python ignores KeyboardInterrupt."""
    while frame is not None and frame.f_code.co_name != "__del__":
        frame = frame.f_back
    return frame is not None


def _is_reported(heard: list[Event], lease_id: str) -> bool:
    return lease_id in [event.lease_id for event in heard if isinstance(event, Acquired)]


def interrupted(take: Callable[[], Lease], moment: int) -> str:
    """Check out and return a seat, with Ctrl-C at the given call.

    Returns the place of the interrupt, or nothing if the calls ended before it.
    """
    ctrl_c = CtrlC(moment)
    try:
        sys.setprofile(ctrl_c)
        with take() as lease:
            assert lease.feature == "X"
            ctrl_c.during = "return"
    except KeyboardInterrupt:
        pass
    finally:
        sys.setprofile(None)
    return ctrl_c.where


@pytest.mark.timeout(300)
@pytest.mark.filterwarnings(
    "ignore:unclosed <socket:ResourceWarning"
)  # the garbage collector closes a socket lost by Ctrl-C
@pytest.mark.filterwarnings(
    "ignore:.*was dropped without checkin:ResourceWarning"
)  # Ctrl-C between the checkout and the with block
def test_ctrl_c_during_checkout_or_return_leaves_no_seat_and_no_lock() -> None:
    """An interrupted checkout leaves no seat taken.

    The next checkout of the same process succeeds, so no lock is left held.
    """
    # The nodes share the interpreter with a traced thread, so the heartbeat must be slow.
    with FakeTriad(features={"X": ROOM}, in_process=True, heartbeat_s=1.0, ttl_s=300.0) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        with default_client(servers=triad.servername) as client:
            client.checkout("X").checkin()
            came = list(
                takewhile(
                    bool,
                    (
                        interrupted(lambda: checkout("X", servers=triad.servername), moment)
                        for moment in count(1)
                    ),
                )
            )
            gc.collect()
            wait_until(lambda: client.usage()[0].in_use == 0, "every seat is back")
    # Other threads change the number of moments from one call to the next, so any one function may
    # be missed. A checkout has about 360 moments, and a return about 200.
    moments = Counter(where.partition(":")[0] for where in came)
    assert moments["checkout"] > 250
    assert moments["return"] > 100


@pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning")
@pytest.mark.filterwarnings("ignore:.*was dropped without checkin:ResourceWarning")
@pytest.mark.parametrize("stride", [11, pytest.param(1, marks=pytest.mark.slow)])
def test_ctrl_c_during_the_first_checkout_does_not_affect_later_ones(stride: int) -> None:
    """The first checkout reads the configuration, resolves names and starts the threads.

    An interrupt must leave none of this permanently half initialized.
    """
    with faulty_servers.StubServer(StubMaster()) as server:
        for moment in count(1, stride):
            heard: list[Event] = []
            with Client(f"{server.port}@localhost", on_event=heard.append) as client:
                where = interrupted(partial(client.checkout, "X"), moment)
                with client.checkout("X") as lease:
                    has_ended = client._provider.open().renewal_thread._exit_event
                    assert has_ended is not None and not has_ended.is_set(), where  # noqa: PT018
                    wait_until(
                        partial(_is_reported, heard, lease.id), f"the checkout is reported, {where}"
                    )
            if not where:
                break
    # While the warnings are ignored, instead of during a later test.
    gc.collect()
    assert moment > 300


SIGNALS_IN_LOCKS = """
import signal, threading
from palclient.platforms.locks import new_lock

class Interrupt(Exception): pass

def interrupt(*_):
    raise Interrupt

signal.signal(signal.SIGALRM, interrupt)
for _ in range(500):
    lock = new_lock()
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.0002)
        while True:
            with lock:
                pass
    except Interrupt:
        pass
    free = []
    thread = threading.Thread(target=lambda: free.append(lock.acquire(timeout=5)))
    thread.start()
    thread.join()
    assert free == [True]
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no timer signals")
def test_an_interrupt_never_leaves_a_lock_taken() -> None:
    """Python 3.14 does so with its own locks, in half of the attempts."""
    with PythonProcess(SIGNALS_IN_LOCKS) as child:
        assert child.wait_for_exit() == 0, child.stderr
