"""Test events, counters, log lines and options of the synchronous client."""

from __future__ import annotations

import gc
import logging
import pickle
import sys
import threading
import tracemalloc
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import pytest

from benchmarks.pairs import null_node
from palclient import (
    Acquired,
    Client,
    ConfigError,
    Counters,
    Holder,
    Lease,
    LeaseLost,
    RetryPolicy,
    Returned,
    TriadUnavailable,
    Waiting,
)
from palclient.client.sessions.event_log import EventLogger
from palclient.events import Event, Resumed
from palclient.runtime.event_dispatch import MAX_QUEUED_EVENTS, ThreadEventDispatcher
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster

pytestmark = pytest.mark.real


@contextmanager
def master(ttl_s: bytes = b"180") -> Iterator[tuple[StubMaster, str]]:
    """Yield a canned master and its SERVERNAME."""
    canned = StubMaster(ttl_s)
    with faulty_servers.StubServer(canned) as server:
        yield canned, f"{server.port}@127.0.0.1"


def event_thread() -> threading.Thread | None:
    """Return the thread that delivers events."""
    return next(
        (thread for thread in threading.enumerate() if thread.name == "palclient-events"), None
    )


# --- listeners ------------------------------------------------------------------------------------


def test_events_are_delivered_in_order_on_their_own_thread_to_their_callback() -> None:
    """API, Events: delivered in order, never on the caller's thread.

    The callback of ``checkout`` receives the events of its lease, the client's callback all events.
    """
    of_all: list[Event] = []
    of_one: list[Event] = []
    threads: set[str] = set()

    def hear(event: Event) -> None:
        threads.add(threading.current_thread().name)
        of_all.append(event)

    with master() as (_, servername), Client(servername, on_event=hear) as client:
        with client.checkout("X", on_event=of_one.append) as one, client.checkout("X") as two:
            pass
        wait_until(lambda: len(of_all) + len(of_one) == 6, "all events are delivered")
    assert [
        (type(event), event.lease_id) for event in of_all if isinstance(event, Acquired | Returned)
    ] == [
        (Acquired, one.id),
        (Acquired, two.id),
        (Returned, two.id),
        (Returned, one.id),
    ]
    assert [type(event) for event in of_one] == [Acquired, Returned]
    assert {event.lease_id for event in of_one if isinstance(event, Acquired | Returned)} == {
        one.id
    }
    assert threads == {"palclient-events"}


class Diary:
    """A callback that is a method, and one that is a callable object."""

    __hash__ = None  # type: ignore[assignment]  # as of any dataclass that can be compared

    def __init__(self) -> None:
        self.heard: list[Event] = []

    def note(self, event: Event) -> None:
        """Record an event."""
        self.heard.append(event)

    __call__ = note


def test_an_event_without_a_lease_is_delivered_once_per_callback() -> None:
    """API, Events: one change of master is one event.

    A thousand copies would push other events out of the bounded queue.
    """
    method, thing, other = Diary(), Diary(), Diary()
    with (
        master() as (_, servername),
        Client(servername, on_event=other) as client,
        ExitStack() as leases,
    ):
        for listener in (method.note, thing, other, method.note, thing, other):
            leases.enter_context(client.checkout("X", on_event=listener))
        client._provider.open()._report(Resumed(gap_s=3))
        wait_until(lambda: Resumed(gap_s=3) in other.heard, "it is delivered")
        leases.close()
        wait_until(
            lambda: sum(len(each.heard) for each in (method, thing, other)) >= 23,
            "the ends of all leases are delivered",
        )
    assert [each.heard.count(Resumed(gap_s=3)) for each in (method, thing, other)] == [1, 1, 1]
    assert [len(each.heard) for each in (method, thing, other)] == [5, 5, 13]


def test_a_blocking_callback_delays_neither_calls_nor_renewals() -> None:
    """API: a callback may be slow.

    Renewals, checkouts, returns and closing the client are not delayed.
    """
    go_on = threading.Event()
    with master(b"0.6") as (canned, servername):
        delivered: list[Event] = []

        def block(event: Event) -> None:
            go_on.wait(WAIT_TIMEOUT_S)
            delivered.append(event)

        client = Client(servername, on_event=block)
        with client.checkout("X") as lease:
            wait_until(
                lambda: sum(target == "/v1/renewals" for _, _, target in canned.request_log) >= 3,
                "three renewals",
            )
            assert lease.valid
        client.close()
        assert not delivered
        go_on.set()
        wait_until(
            lambda: event_thread() is None, "the event thread has delivered the rest, and ended"
        )


def test_a_callback_that_raises_is_logged_and_gets_the_next_event(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """API: an exception of a callback is logged and does no harm."""
    heard: list[Event] = []

    def fail(event: Event) -> None:
        heard.append(event)
        raise ZeroDivisionError("mine")

    with (
        caplog.at_level(logging.INFO, logger="palclient"),
        master() as (_, servername),
        Client(servername, on_event=fail) as client,
    ):
        with client.checkout("X"):
            pass
        wait_until(lambda: len(heard) == 2, "both events are delivered")
    errors = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert {str(record.exc_info[1]) for record in errors if record.exc_info} == {"mine"}
    assert "raised for Acquired" in caplog.text


def test_a_callback_that_calls_sys_exit_gets_the_next_event(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """API: an exception of a callback is logged and does no harm.

    ``sys.exit()`` would otherwise end the thread that delivers events.
    """
    heard: list[Event] = []

    def leave(event: Event) -> None:
        heard.append(event)
        sys.exit("enough")

    with (
        caplog.at_level(logging.ERROR, logger="palclient"),
        master() as (_, servername),
        Client(servername, on_event=leave) as client,
    ):
        with client.checkout("X"):
            pass
        wait_until(lambda: len(heard) == 2, "both events are delivered")
    assert [str(record.exc_info[1]) for record in caplog.records if record.exc_info] == [
        "enough",
        "enough",
    ]


RAISING = """
import sys, threading
from palclient import Client

calls = threading.Semaphore(0)
def fail(event):
    calls.release()
    raise ZeroDivisionError("mine")

client = Client(sys.argv[1], on_event=fail)
client.checkout("X").checkin()
calls.acquire()
calls.acquire()  # the exception of the first call is written
"""


@pytest.mark.parametrize("setup", ["", "import logging\n"])
def test_an_exception_of_a_callback_is_visible_without_logging(setup: str) -> None:
    """Otherwise a program would run on and never learn that its callback fails."""
    with master() as (_, servername), PythonProcess(setup + RAISING, servername) as child:
        assert child.wait_for_exit() == 0
    assert "ZeroDivisionError: mine" in child.stderr


def test_acquired_has_the_lease_and_does_not_keep_it() -> None:
    """A callback may run before its caller has the lease; a kept event must not hold a seat."""
    seen: list[tuple[str, bool]] = []
    heard: list[Event] = []

    def hear(event: Event) -> None:
        heard.append(event)
        if isinstance(event, Acquired):
            seen.append((event.lease.id, event.lease.valid))

    with master() as (_, servername), Client(servername, on_event=hear) as client:
        lease = client.checkout("X")
        wait_until(lambda: bool(seen), "the event is delivered")
        assert seen == [(lease.id, True)]
        acquired = heard[0]
        assert isinstance(acquired, Acquired)
        assert pickle.loads(pickle.dumps(acquired)) == acquired  # noqa: S301 - our own
        lease.checkin()
        del lease
        gc.collect()
        assert acquired.lease is None


def test_a_callback_may_call_the_api() -> None:
    """API: a callback may call the API: check out, inspect and return a lease, close the client."""
    client: Client
    done = threading.Event()

    def use(event: Event) -> None:
        if isinstance(event, Acquired) and not done.is_set():
            done.set()
            with client.checkout("Y") as lease:
                lease.ensure_held()
            client.close()

    with master() as (_, servername):
        client = Client(servername, on_event=use)
        lease = client.checkout("X")
        wait_until(
            lambda: client.is_closed and lease.state.value == "returned",
            "the callback closed the client",
        )


def test_beyond_1000_events_the_oldest_are_dropped_and_counted() -> None:
    """Queue of 1,000, the oldest dropped and counted."""
    dispatcher, started, go_on = ThreadEventDispatcher(), threading.Event(), threading.Event()
    heard: list[float] = []

    def hear(event: Event) -> None:
        started.set()
        go_on.wait(WAIT_TIMEOUT_S)
        assert isinstance(event, Resumed)
        heard.append(event.gap_s)

    dispatcher.deliver([hear], Resumed(gap_s=-1))
    assert started.wait(WAIT_TIMEOUT_S)
    for number in range(MAX_QUEUED_EVENTS + 5):
        dispatcher.deliver([hear], Resumed(gap_s=number))
    assert dispatcher.dropped == 5
    dispatcher.stop()
    go_on.set()
    wait_until(lambda: len(heard) == MAX_QUEUED_EVENTS + 1, "the rest is delivered")
    assert heard == [-1, *range(5, MAX_QUEUED_EVENTS + 5)]
    wait_until(lambda: event_thread() is None, "its thread has ended")


def test_without_a_callback_no_event_thread_starts() -> None:
    """The event thread starts with the first event, if ``on_event`` was given."""
    wait_until(lambda: event_thread() is None, "the thread of an earlier test has ended")
    with master() as (_, servername), Client(servername) as client, client.checkout("X"):
        assert event_thread() is None


def test_a_garbage_collected_lease_reports_returned_and_drops_its_callback() -> None:
    """API, Events: each ``Acquired`` is followed by a final event."""
    heard: list[Event] = []
    with master() as (_, servername), Client(servername) as client:
        with pytest.warns(ResourceWarning, match="dropped"):
            client.checkout("X", on_event=heard.append)
        wait_until(
            lambda: [type(event) for event in heard] == [Acquired, Returned], "it is delivered"
        )
        assert not client._provider.open()._listeners._lease_listeners


# --- counters, options, pickles -------------------------------------------------------------------


def test_counters_are_correct_and_immutable() -> None:
    """The counters are an immutable value."""
    with master(b"0.6") as (canned, servername), Client(servername) as client:
        before = client.counters
        assert before == Counters()
        with client.checkout("X"), client.with_options(timeout=3).checkout("X"):
            wait_until(lambda: client.counters.renewals >= 4, "two leases were renewed twice")
        after = client.counters
        assert after.checkouts == 2
        assert after.failovers == 0
        assert after.events_dropped == 0
        assert after.spent_s > 0
        assert before == Counters()
        # A renewal that is in flight when its lease is checked in is not counted.
        requests = sum(target == "/v1/renewals" for _, _, target in canned.request_log)
        assert requests <= after.renewals + 2


def test_with_options_shares_connections_and_changes_the_defaults() -> None:
    """API: ``with_options`` shares the connections; the first client keeps its own defaults."""
    heard: list[Event] = []
    ann = Holder(user="ann", host="pc7")
    with master() as (canned, servername), Client(servername, timeout=9) as client:
        other = client.with_options(
            timeout=0.3,
            holder=ann,
            reacquire="never",
            retry=RetryPolicy(stagger_s=0.2),
            on_event=heard.append,
        )
        with other.checkout("X"), client.checkout("X"):
            wait_until(lambda: bool(heard), "the other client's callback got its lease's event")
        assert {visit for visit, _, _ in canned.request_log} == {0}
        wait_until(lambda: len(heard) == 2, "and the event of its return")
        canned.fault = faulty_servers.StubConnection.wait_for_disconnect
        with pytest.raises(TriadUnavailable):
            other.checkout("X")
        canned.fault = None
        assert other.with_options()._defaults == other._defaults
        assert (
            client._provider.open().create_request_context(other._defaults.retry).policy.stagger_s
            == 0.2
        )
        assert client._defaults.timeout_s == 9
        with pytest.raises(ConfigError):
            client.with_options(timeout=-1)
        with pytest.raises(ConfigError):
            client.with_options(reacquire="perhaps")
        other.close()
        assert client.is_closed


def test_pickling_a_client_or_a_lease_raises_with_advice() -> None:
    """Pickling a lease or client raises with advice."""
    with master() as (_, servername), Client(servername) as client, client.checkout("X") as lease:
        for thing, advice in (
            (client, "Create a new client"),
            (lease, "Check out a new lease"),
        ):
            with pytest.raises(TypeError, match=advice):
                pickle.dumps(thing)


# --- the log --------------------------------------------------------------------------------------

SILENT = """
import sys
from palclient import Client
with Client(sys.argv[1]) as client, client.checkout("X"):
    pass
import logging
with Client(sys.argv[1]) as client, client.checkout("X"):
    pass
own = logging.getLogger("palclient").handlers
print([type(handler).__name__ for handler in own], logging.getLogger().handlers)
"""


def test_the_client_adds_one_null_handler() -> None:
    """The root logger is left alone."""
    with master() as (_, servername), PythonProcess(SILENT, servername) as child:
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    assert child.stdout_lines == ["['NullHandler'] []"]


@pytest.mark.parametrize("level, seen", [("debug", True), ("INFO", True), ("loud", False)])
# A parametrized value.
def test_palclient_log_prints_the_log_lines(level: str, seen: bool) -> None:  # noqa: FBT001
    """``PALCLIENT_LOG=debug`` logs each call to standard error."""
    with (
        master() as (_, servername),
        PythonProcess(SILENT, servername, environment={"PALCLIENT_LOG": level}) as child,
    ):
        assert child.wait_for_exit() == 0
    assert ("palclient INFO" in child.stderr and "X: checked out" in child.stderr) is seen
    assert ("PUT /v1/checkouts/" in child.stderr) is (level == "debug")
    assert not child.stderr if not seen else ": 201" in child.stderr or level != "debug"


LOCKED = """
import sys, threading, time
from palclient import Client
if sys.argv[2] == "before":
    import logging
with Client(sys.argv[1]) as client, client.checkout("X") as lease:
    import logging
    logging.basicConfig(level=logging.DEBUG)
    logging.getLogger("httpcore").setLevel(logging.INFO)
    def renew_twice():
        before = client.counters.renewals
        while client.counters.renewals < before + 2:
            time.sleep(0.01)
    renew_twice()
    is_held, go_on = threading.Event(), threading.Event()
    def hold():
        with logging._lock if sys.argv[3] == "logging" else logging.root.handlers[0].lock:
            is_held.set()
            go_on.wait()
    threading.Thread(target=hold, daemon=True).start()
    is_held.wait()
    renew_twice()
    print("renewed", flush=True)
    go_on.set()
"""


@pytest.mark.parametrize("imported", ["before", "after"])
@pytest.mark.parametrize("owner", ["logging", "handler"])
@pytest.mark.long
def test_renewals_do_not_wait_for_the_logging_lock(imported: str, owner: str) -> None:
    """Ctrl-C inside ``getLogger`` leaves the logging lock held.

    A handler holds its own lock while it writes, for example to a pipe that nobody reads.

    httpcore logs on the thread that sends, so its level is above DEBUG, as the manual advises. Its
    logger takes the lock once after each change of a level.
    """
    with (
        master(b"0.9") as (_, servername),
        PythonProcess(LOCKED, servername, imported, owner) as child,
    ):
        child.wait_for_line("renewed")
        assert child.wait_for_exit() == 0
    assert "POST /v1/renewals" in child.stderr


LOUD = """
import logging, sys
logging.basicConfig(level=logging.INFO, stream=getattr(sys, sys.argv[2]))
from palclient import Client
with Client(sys.argv[1]) as client, client.checkout("X"):
    pass
"""


@pytest.mark.parametrize("stream", ["stderr", "stdout"])
def test_log_lines_appear_once_on_standard_error(
    stream: str,
) -> None:
    """``PALCLIENT_LOG=debug`` adds no second line on standard error.

    An application that logs elsewhere still gets the lines on standard error.
    """
    with (
        master() as (_, servername),
        PythonProcess(LOUD, servername, stream, environment={"PALCLIENT_LOG": "debug"}) as child,
    ):
        assert child.wait_for_exit() == 0
    assert child.stderr.count("PUT /v1/checkouts/") == 1


def test_a_log_handler_that_raises_is_reported_and_leaks_no_seat(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """An exception in a log handler does no harm on any thread."""

    class Broken(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            raise ZeroDivisionError(record.levelname)

    log, broken = logging.getLogger("palclient"), Broken()
    log.addHandler(broken)
    before = log.level
    log.setLevel(logging.DEBUG)
    try:
        with (
            master(b"0.6") as (_, servername),
            Client(servername) as client,
            client.checkout("X") as lease,
        ):
            wait_until(lambda: client.counters.renewals >= 3, "three renewals")
            lease.ensure_held()
    finally:
        log.removeHandler(broken)
        log.setLevel(before)
    assert "ZeroDivisionError: DEBUG" in capsys.readouterr().err


def test_a_loss_is_logged_as_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    """API: events are also logged; those that need an administrator are warnings."""
    with (
        caplog.at_level(logging.INFO, logger="palclient"),
        master(b"0.3") as (canned, servername),
        Client(servername) as client,
    ):
        lease = client.checkout("X", reacquire="never")
        canned.fault = faulty_servers.StubConnection.wait_for_disconnect
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        wait_until(lambda: "was lost" in caplog.text, "the loss is logged")
        canned.fault = None
        lease.checkin()
    levels = [
        next(record.levelname for record in caplog.records if text in record.message)
        for text in ("X: the lease was lost", "X: the renewal is overdue", "X: checked out 1 seat")
    ]
    assert levels == ["WARNING", "INFO", "INFO"]


def test_a_lease_that_expired_while_the_process_was_stalled_says_so(caplog, monkeypatch):
    with master(b"180") as (_, servername), Client(servername) as client:
        lease = client.checkout("X", reacquire="never")
        later = lease._record.valid_until + 1
        monkeypatch.setattr("palclient.client.lease_base.monotonic", lambda: later)
        # The application may run before the renewal thread, or after it.
        for _ in range(2):
            with pytest.raises(LeaseLost, match="process was not running") as caught:
                lease.ensure_held()
            assert "unresponsive or suspended" in caught.value.user_message
            assert caught.value.reason == "no master confirmed it in time"
            lease._session.leases.update_states(later)
    assert "X: the lease was lost: this process was not running" in caplog.text


@pytest.mark.parametrize("evidence", ["overdue renewal", "failed claim"])
def test_a_silent_server_is_not_reported_as_a_stall(evidence):
    with master(b"180") as (_, servername), Client(servername) as client:
        lease = client.checkout("X", reacquire="never")
        record, table = lease._record, lease._session.leases
        if evidence == "overdue renewal":
            table.update_states(record.valid_until - 1)
        table.update_states(record.valid_until)
        if evidence == "failed claim":
            table.on_claim_failed(
                record, "no master answered", now=record.valid_until, is_final=False
            )
        with pytest.raises(LeaseLost) as caught:
            lease.ensure_held()
        assert "network" in caught.value.user_message


def test_an_unchanged_queue_position_is_logged_once(caplog):
    log = EventLogger()
    log.add("a", "CAM")
    with caplog.at_level(logging.INFO, logger="palclient"):
        for position, length in [(2, 2), (2, 2), (2, 3), (1, 2), (1, 2)]:
            log.write(Waiting(lease_id="a", position=position, of=length))
        log.write(Returned(lease_id="a", confirmed=True))
    assert [text for text in caplog.messages if text.startswith("CAM")] == [
        "CAM: waiting for a seat, at position 2 of 2 in the queue (lease a).",
        "CAM: waiting for a seat, at position 1 of 2 in the queue (lease a).",
        "CAM: checked in (lease a).",
    ]
    assert not any(vars(log).values())


def test_a_failover_longer_than_a_lease_is_warned_of_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Warn if a failover lasts longer than a lease.

    The canned node reports a failover time of 79 s and grants leases of half a second.
    """
    with (
        caplog.at_level(logging.WARNING, logger="palclient"),
        master(b"0.6") as (canned, servername),
        Client(servername) as client,
    ):
        with client.checkout("X"), client.checkout("Y"):
            wait_until(lambda: "too short" in caplog.text, "the warning")
            wait_until(
                lambda: sum(target == "/v1/renewals" for _, _, target in canned.request_log) >= 4,
                "four renewals",
            )
        assert [target for _, _, target in canned.request_log].count("/v1/status") == 1
    (warning,) = (record.getMessage() for record in caplog.records)
    assert warning.startswith(
        "leases of 0.6 s are too short for a triad whose failover takes up to 79 s"
    )
    assert "at least 133.1 s" in warning


# --- many leases ----------------------------------------------------------------------------------


@pytest.mark.long
def test_hundreds_of_leases_share_a_thread_and_use_at_most_1_kib_each() -> None:
    """Measured with 300 leases.

    The tables of 300 leases have the same relative spare capacity as those of 10,000.
    """
    number = 300
    others = set(threading.enumerate())
    with null_node() as port, Client(f"{port}@127.0.0.1") as client:
        held: list[Lease] = [client.checkout("X")]
        held = [held[0], *[held[0]] * number]  # do not count the memory of this list
        gc.collect()
        tracemalloc.start()
        try:
            for index in range(1, number + 1):
                held[index] = client.checkout("X")
            gc.collect()
            # On Windows the renewal thread has 144 KiB while it waits, for any number of leases.
            waiting = tracemalloc.Filter(False, "*wakeup.py")
            kept = tracemalloc.take_snapshot().filter_traces([waiting] * (sys.platform == "win32"))
            each_bytes = sum(trace.size for trace in kept.traces) / number
        finally:
            tracemalloc.stop()
        renewal_threads = [
            thread
            for thread in threading.enumerate()
            if thread.name == "palclient-renewal" and thread not in others
        ]
        assert len(renewal_threads) == 1
        assert each_bytes <= 1024
        assert sys.getsizeof(held[0]) <= 64
    assert {lease.state.value for lease in held} == {"returned"}


def test_an_event_is_delivered_that_arrives_as_the_idle_wait_times_out() -> None:
    """A wait that has timed out must still reacquire the lock, and ``deliver`` may get it first."""
    dispatcher, heard = ThreadEventDispatcher(), list[Event]()
    pending = [Resumed(gap_s=2)]

    def time_out(_timeout: float) -> bool:
        if pending:
            dispatcher.deliver([heard.append], pending.pop())
        return False

    with patch.object(dispatcher._has_changed, "wait", time_out):
        dispatcher.deliver([heard.append], Resumed(gap_s=1))
        dispatcher.join()
    assert heard == [Resumed(gap_s=1), Resumed(gap_s=2)]
