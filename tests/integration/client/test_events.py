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
def run_stub_master(ttl_s: bytes = b"180") -> Iterator[tuple[StubMaster, str]]:
    """Run a server that grants every checkout with this TTL; yield its behavior and SERVERNAME."""
    stub_master = StubMaster(ttl_s)
    with faulty_servers.StubServer(stub_master) as server:
        yield stub_master, f"{server.port}@127.0.0.1"


def find_event_thread() -> threading.Thread | None:
    """Return the thread that delivers events, or None if it is not running."""
    return next(
        (thread for thread in threading.enumerate() if thread.name == "palclient-events"), None
    )


# --- listeners ------------------------------------------------------------------------------------


def test_events_reach_client_and_lease_listeners_in_order_on_event_thread() -> None:
    """The client's listener gets all events; a checkout's listener gets only those of its lease."""
    client_events: list[Event] = []
    lease_events: list[Event] = []
    thread_names: set[str] = set()

    def listener(event: Event) -> None:
        thread_names.add(threading.current_thread().name)
        client_events.append(event)

    with run_stub_master() as (_, servername), Client(servername, on_event=listener) as client:
        with (
            client.checkout("X", on_event=lease_events.append) as first,
            client.checkout("X") as second,
        ):
            pass
        wait_until(lambda: len(client_events) + len(lease_events) == 6, "all events are delivered")

    assert [
        (type(event), event.lease_id)
        for event in client_events
        if isinstance(event, Acquired | Returned)
    ] == [
        (Acquired, first.id),
        (Acquired, second.id),
        (Returned, second.id),
        (Returned, first.id),
    ]
    assert [type(event) for event in lease_events] == [Acquired, Returned]
    assert {event.lease_id for event in lease_events if isinstance(event, Acquired | Returned)} == {
        first.id
    }
    assert thread_names == {"palclient-events"}


class EventRecorder:
    """An unhashable listener that can be passed as a callable object or as a bound method."""

    __hash__ = None  # type: ignore[assignment]  # like a dataclass with eq=True

    def __init__(self) -> None:
        self.events: list[Event] = []

    def record(self, event: Event) -> None:
        """Append the event to ``events``."""
        self.events.append(event)

    __call__ = record


def test_client_wide_event_reaches_listener_of_several_leases_once() -> None:
    """``Resumed`` concerns no single lease. One copy per lease could overflow the event queue."""
    via_method = EventRecorder()
    via_call = EventRecorder()
    via_client = EventRecorder()
    with (
        run_stub_master() as (_, servername),
        Client(servername, on_event=via_client) as client,
        ExitStack() as leases,
    ):
        # Register each listener on two leases: a bound method, a callable object, and the client's
        # own listener.
        for listener in (
            via_method.record,
            via_call,
            via_client,
            via_method.record,
            via_call,
            via_client,
        ):
            leases.enter_context(client.checkout("X", on_event=listener))

        # Emit one client-wide event, then wait for all 5 + 5 + 13 deliveries.
        client._provider.open()._report(Resumed(gap_s=3))
        wait_until(lambda: Resumed(gap_s=3) in via_client.events, "Resumed is delivered")
        leases.close()
        wait_until(
            lambda: (
                sum(len(recorder.events) for recorder in (via_method, via_call, via_client)) >= 23
            ),
            "all events are delivered",
        )

    assert [
        recorder.events.count(Resumed(gap_s=3)) for recorder in (via_method, via_call, via_client)
    ] == [1, 1, 1]
    # Resumed, plus Acquired and Returned per lease. The client's listener sees all six leases.
    assert [len(recorder.events) for recorder in (via_method, via_call, via_client)] == [5, 5, 13]


@pytest.mark.long(each_python=True)
def test_blocked_listener_delays_neither_calls_nor_renewals() -> None:
    unblock = threading.Event()
    with run_stub_master(ttl_s=b"0.6") as (stub_master, servername):
        delivered: list[Event] = []

        def blocking_listener(event: Event) -> None:
            unblock.wait(WAIT_TIMEOUT_S)
            delivered.append(event)

        client = Client(servername, on_event=blocking_listener)
        with client.checkout("X") as lease:
            wait_until(
                lambda: (
                    sum(target == "/v1/renewals" for _, _, target in stub_master.request_log) >= 3
                ),
                "three renewals",
            )
            assert lease.valid

        client.close()
        assert not delivered
        unblock.set()
        wait_until(
            lambda: find_event_thread() is None,
            "the event thread has delivered the rest and exited",
        )


def test_listener_exception_is_logged_and_delivery_continues(
    caplog: pytest.LogCaptureFixture,
) -> None:
    events: list[Event] = []

    def failing_listener(event: Event) -> None:
        events.append(event)
        raise ZeroDivisionError("mine")

    with (
        caplog.at_level(logging.INFO, logger="palclient"),
        run_stub_master() as (_, servername),
        Client(servername, on_event=failing_listener) as client,
    ):
        with client.checkout("X"):
            pass
        wait_until(lambda: len(events) == 2, "both events are delivered")

    errors = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert {str(record.exc_info[1]) for record in errors if record.exc_info} == {"mine"}
    assert "raised for Acquired" in caplog.text


def test_sys_exit_in_listener_is_logged_and_delivery_continues(
    caplog: pytest.LogCaptureFixture,
) -> None:
    events: list[Event] = []

    def exiting_listener(event: Event) -> None:
        events.append(event)
        sys.exit("enough")

    with (
        caplog.at_level(logging.ERROR, logger="palclient"),
        run_stub_master() as (_, servername),
        Client(servername, on_event=exiting_listener) as client,
    ):
        with client.checkout("X"):
            pass
        wait_until(lambda: len(events) == 2, "both events are delivered")
    assert [str(record.exc_info[1]) for record in caplog.records if record.exc_info] == [
        "enough",
        "enough",
    ]


FAILING_LISTENER_PROGRAM = """
import sys, threading
from palclient import Client

calls = threading.Semaphore(0)
def fail(event):
    calls.release()
    raise ZeroDivisionError("mine")

client = Client(sys.argv[1], on_event=fail)
client.checkout("X").checkin()
calls.acquire()
calls.acquire()  # by now, the first call's exception has been reported
"""


@pytest.mark.parametrize("preamble", ["", "import logging\n"])
def test_listener_exception_goes_to_stderr_if_logging_is_unconfigured(preamble: str) -> None:
    with (
        run_stub_master() as (_, servername),
        PythonProcess(preamble + FAILING_LISTENER_PROGRAM, servername) as child,
    ):
        assert child.wait_for_exit() == 0
    assert "ZeroDivisionError: mine" in child.stderr


def test_acquired_event_has_weak_reference_to_lease() -> None:
    """A listener may run before ``checkout`` returns, but a stored event must not hold the seat."""
    lease_snapshots: list[tuple[str, bool]] = []
    events: list[Event] = []

    def listener(event: Event) -> None:
        events.append(event)
        if isinstance(event, Acquired):
            lease_snapshots.append((event.lease.id, event.lease.valid))

    with run_stub_master() as (_, servername), Client(servername, on_event=listener) as client:
        lease = client.checkout("X")
        wait_until(lambda: bool(lease_snapshots), "the event is delivered")
        assert lease_snapshots == [(lease.id, True)]
        acquired = events[0]
        assert isinstance(acquired, Acquired)
        # The weak reference must not make the event unpicklable.
        assert pickle.loads(pickle.dumps(acquired)) == acquired  # noqa: S301 - our own

        lease.checkin()
        del lease
        gc.collect()
        assert acquired.lease is None


def test_listener_can_check_out_and_close_client() -> None:
    client: Client
    has_run = threading.Event()

    def listener(event: Event) -> None:
        if isinstance(event, Acquired) and not has_run.is_set():
            has_run.set()
            with client.checkout("Y") as lease:
                lease.ensure_held()
            client.close()

    with run_stub_master() as (_, servername):
        client = Client(servername, on_event=listener)
        lease = client.checkout("X")
        wait_until(
            lambda: client.is_closed and lease.state.value == "returned",
            "the callback closed the client",
        )


@pytest.mark.long(each_python=True)
def test_full_event_queue_drops_and_counts_oldest_events() -> None:
    dispatcher = ThreadEventDispatcher()
    started = threading.Event()
    unblock = threading.Event()
    delivered_numbers: list[float] = []

    def listener(event: Event) -> None:
        started.set()
        unblock.wait(WAIT_TIMEOUT_S)
        assert isinstance(event, Resumed)
        delivered_numbers.append(event.gap_s)

    # gap_s numbers the events. The first one blocks the listener, so the others queue up.
    dispatcher.deliver([listener], Resumed(gap_s=-1))
    assert started.wait(WAIT_TIMEOUT_S)

    for number in range(MAX_QUEUED_EVENTS + 5):
        dispatcher.deliver([listener], Resumed(gap_s=number))
    assert dispatcher.dropped == 5

    dispatcher.stop()
    unblock.set()
    wait_until(lambda: len(delivered_numbers) == MAX_QUEUED_EVENTS + 1, "the rest is delivered")
    assert delivered_numbers == [-1, *range(5, MAX_QUEUED_EVENTS + 5)]
    wait_until(lambda: find_event_thread() is None, "the event thread has exited")


def test_no_event_thread_starts_without_listener() -> None:
    wait_until(lambda: find_event_thread() is None, "the thread of an earlier test has exited")
    with run_stub_master() as (_, servername), Client(servername) as client, client.checkout("X"):
        assert find_event_thread() is None


def test_garbage_collected_lease_emits_returned_and_drops_listener() -> None:
    events: list[Event] = []
    with run_stub_master() as (_, servername), Client(servername) as client:
        with pytest.warns(ResourceWarning, match="dropped"):
            client.checkout("X", on_event=events.append)
        wait_until(
            lambda: [type(event) for event in events] == [Acquired, Returned],
            "both events are delivered",
        )
        assert not client._provider.open()._listeners._lease_listeners


# --- counters, options, pickles -------------------------------------------------------------------


def test_counters_are_snapshots_of_checkouts_and_renewals() -> None:
    with run_stub_master(ttl_s=b"0.6") as (stub_master, servername), Client(servername) as client:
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
        requests = sum(target == "/v1/renewals" for _, _, target in stub_master.request_log)
        assert requests <= after.renewals + 2


def test_with_options_changes_defaults_but_shares_connection() -> None:
    """``with_options`` returns a view of the same client, with its own validated defaults."""
    events: list[Event] = []
    holder = Holder(user="ann", host="pc7")
    with run_stub_master() as (stub_master, servername), Client(servername, timeout=9) as client:
        derived = client.with_options(
            timeout=0.3,
            holder=holder,
            reacquire="never",
            retry=RetryPolicy(stagger_s=0.2),
            on_event=events.append,
        )

        # Both use one connection, but only the derived client's lease notifies the listener.
        with derived.checkout("X", timeout=WAIT_TIMEOUT_S), client.checkout("X"):
            wait_until(lambda: bool(events), "Acquired is delivered")
        assert {connection_number for connection_number, _, _ in stub_master.request_log} == {0}
        wait_until(lambda: len(events) == 2, "Returned is delivered")

        # When the master stops responding, the derived client's short timeout applies.
        stub_master.fault = faulty_servers.StubConnection.wait_for_disconnect
        with pytest.raises(TriadUnavailable):
            derived.checkout("X")
        stub_master.fault = None

        # The options are inherited by further views, and leave the original client unchanged.
        assert derived.with_options()._defaults == derived._defaults
        assert (
            client._provider.open().create_request_context(derived._defaults.retry).policy.stagger_s
            == 0.2
        )
        assert client._defaults.timeout_s == 9

        with pytest.raises(ConfigError):
            client.with_options(timeout=-1)
        with pytest.raises(ConfigError):
            client.with_options(reacquire="perhaps")

        # Closing either one closes both.
        derived.close()
        assert client.is_closed


def test_pickling_client_or_lease_raises_with_advice() -> None:
    with (
        run_stub_master() as (_, servername),
        Client(servername) as client,
        client.checkout("X") as lease,
    ):
        for unpicklable, advice in (
            (client, "Create a new client"),
            (lease, "Check out a new lease"),
        ):
            with pytest.raises(TypeError, match=advice):
                pickle.dumps(unpicklable)


# --- logging --------------------------------------------------------------------------------------

PRINT_LOG_HANDLERS_PROGRAM = """
import sys
from palclient import Client
with Client(sys.argv[1]) as client, client.checkout("X"):
    pass
import logging
with Client(sys.argv[1]) as client, client.checkout("X"):
    pass
handlers = logging.getLogger("palclient").handlers
print([type(handler).__name__ for handler in handlers], logging.getLogger().handlers)
"""


def test_client_adds_one_null_handler_and_leaves_root_logger_alone() -> None:
    with (
        run_stub_master() as (_, servername),
        PythonProcess(PRINT_LOG_HANDLERS_PROGRAM, servername) as child,
    ):
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    # The handlers of the "palclient" logger, then those of the root logger.
    assert child.stdout_lines == ["['NullHandler'] []"]


@pytest.mark.parametrize(
    "level, is_valid_level", [("debug", True), ("INFO", True), ("loud", False)]
)
def test_palclient_log_variable_sets_stderr_log_level(level: str, *, is_valid_level: bool) -> None:
    """The program checks out seats. Events are logged at INFO, and requests at DEBUG."""
    with (
        run_stub_master() as (_, servername),
        PythonProcess(
            PRINT_LOG_HANDLERS_PROGRAM, servername, environment={"PALCLIENT_LOG": level}
        ) as child,
    ):
        assert child.wait_for_exit() == 0
    assert ("palclient INFO" in child.stderr and "X: checked out" in child.stderr) is is_valid_level
    assert ("PUT /v1/checkouts/" in child.stderr) is (level == "debug")
    if not is_valid_level:
        assert not child.stderr
    if level == "debug":
        assert ": 201" in child.stderr  # the status of the checkout response


HOLD_LOGGING_LOCK_PROGRAM = """
import sys, threading, time
from palclient import Client
if sys.argv[2] == "before":
    import logging
with Client(sys.argv[1]) as client, client.checkout("X") as lease:
    import logging
    logging.basicConfig(level=logging.DEBUG)
    logging.getLogger("httpcore").setLevel(logging.INFO)
    def wait_for_two_renewals():
        before = client.counters.renewals
        while client.counters.renewals < before + 2:
            time.sleep(0.01)
    wait_for_two_renewals()
    is_held, may_release = threading.Event(), threading.Event()
    def hold_lock():
        with logging._lock if sys.argv[3] == "logging" else logging.root.handlers[0].lock:
            is_held.set()
            may_release.wait()
    threading.Thread(target=hold_lock, daemon=True).start()
    is_held.wait()
    wait_for_two_renewals()
    print("renewed", flush=True)
    may_release.set()
"""


@pytest.mark.parametrize("import_order", ["before", "after"])
@pytest.mark.parametrize("lock_owner", ["logging", "handler"])
@pytest.mark.long
def test_renewals_continue_while_logging_lock_is_held(import_order: str, lock_owner: str) -> None:
    """Renewals must not block on the lock of the logging module or of a handler.

    Ctrl-C inside ``getLogger`` leaks the module's lock. A handler holds its lock while blocked on a
    full pipe.

    The program imports logging before or after its checkout, holds the lock, and prints "renewed"
    after two more renewals. It disables httpcore's debug log, which would block the sending thread.
    """
    with (
        run_stub_master(ttl_s=b"0.9") as (_, servername),
        PythonProcess(HOLD_LOGGING_LOCK_PROGRAM, servername, import_order, lock_owner) as child,
    ):
        child.wait_for_line("renewed")
        assert child.wait_for_exit() == 0
    # Debug logging of renewals was really enabled.
    assert "POST /v1/renewals" in child.stderr


BASIC_CONFIG_PROGRAM = """
import logging, sys
logging.basicConfig(level=logging.INFO, stream=getattr(sys, sys.argv[2]))
from palclient import Client
with Client(sys.argv[1]) as client, client.checkout("X"):
    pass
"""


@pytest.mark.parametrize("stream", ["stderr", "stdout"])
def test_palclient_log_variable_does_not_duplicate_lines_on_stderr(
    stream: str,
) -> None:
    """The program already logs to ``stream``, and checks out one seat."""
    with (
        run_stub_master() as (_, servername),
        PythonProcess(
            BASIC_CONFIG_PROGRAM, servername, stream, environment={"PALCLIENT_LOG": "debug"}
        ) as child,
    ):
        assert child.wait_for_exit() == 0
    assert child.stderr.count("PUT /v1/checkouts/") == 1


@pytest.mark.long(each_python=True)
def test_failing_log_handler_is_reported_and_renewals_continue(
    capsys: pytest.CaptureFixture[str],
) -> None:
    class FailingHandler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            raise ZeroDivisionError(record.levelname)

    logger = logging.getLogger("palclient")
    handler = FailingHandler()
    logger.addHandler(handler)
    original_level = logger.level
    logger.setLevel(logging.DEBUG)
    try:
        with (
            run_stub_master(ttl_s=b"0.6") as (_, servername),
            Client(servername) as client,
            client.checkout("X") as lease,
        ):
            wait_until(lambda: client.counters.renewals >= 3, "three renewals")
            lease.ensure_held()
    finally:
        logger.removeHandler(handler)
        logger.setLevel(original_level)
    assert "ZeroDivisionError: DEBUG" in capsys.readouterr().err


def test_lost_lease_is_logged_as_warning_and_routine_events_as_info(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with (
        caplog.at_level(logging.INFO, logger="palclient"),
        run_stub_master() as (_, servername),
        Client(servername) as client,
    ):
        lease = client.checkout("X", reacquire="never")
        # With a short TTL instead, a stalled process would skip the overdue state.
        expires_at = lease._record.valid_until
        lease._session.leases.update_states(expires_at - 1)
        lease._session.leases.update_states(expires_at)
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        wait_until(lambda: "was lost" in caplog.text, "the loss is logged")
        lease.checkin()

    levels = [
        next(record.levelname for record in caplog.records if text in record.message)
        for text in ("X: the lease was lost", "X: the renewal is overdue", "X: checked out 1 seat")
    ]
    assert levels == ["WARNING", "INFO", "INFO"]


def test_lease_lost_error_blames_stalled_process_after_clock_jump(caplog, monkeypatch):
    """The clock jumps past the lease's expiry before any renewal is attempted."""
    with run_stub_master(ttl_s=b"180") as (_, servername), Client(servername) as client:
        lease = client.checkout("X", reacquire="never")
        after_expiry = lease._record.valid_until + 1
        monkeypatch.setattr("palclient.client.lease_base.monotonic", lambda: after_expiry)

        # The error must be the same before and after update_states() marks the lease as lost.
        for _ in range(2):
            with pytest.raises(LeaseLost, match="process was not running") as caught:
                lease.ensure_held()
            assert "unresponsive or suspended" in caught.value.user_message
            assert caught.value.reason == "no master confirmed it in time"
            lease._session.leases.update_states(after_expiry)
    assert "X: the lease was lost: this process was not running" in caplog.text


@pytest.mark.parametrize("evidence", ["overdue renewal", "failed claim"])
def test_lease_lost_error_blames_network_if_process_was_running(evidence):
    """An overdue renewal or a failed reclaim shows that the process was not suspended."""
    with run_stub_master(ttl_s=b"180") as (_, servername), Client(servername) as client:
        lease = client.checkout("X", reacquire="never")
        # Expire the lease by passing future times to the client's lease table.
        record = lease._record
        table = lease._session.leases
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


def test_unchanged_queue_position_is_logged_once(caplog):
    event_logger = EventLogger()
    event_logger.add("a", "CAM")
    with caplog.at_level(logging.INFO, logger="palclient"):
        for position, length in [(2, 2), (2, 2), (2, 3), (1, 2), (1, 2)]:
            event_logger.write(Waiting(lease_id="a", position=position, of=length))
        event_logger.write(Returned(lease_id="a", confirmed=True))

    assert [text for text in caplog.messages if text.startswith("CAM")] == [
        "CAM: waiting for a seat, at position 2 of 2 in the queue (lease a).",
        "CAM: waiting for a seat, at position 1 of 2 in the queue (lease a).",
        "CAM: checked in (lease a).",
    ]
    # The logger keeps no state for a lease that was checked in.
    assert not any(vars(event_logger).values())


@pytest.mark.long(each_python=True)
def test_ttl_shorter_than_failover_time_warns_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Leases of 0.6 s would expire during the 79 s failover that the stub master reports.

    The client queries that time once and logs one warning, regardless of leases and renewals.
    """
    with (
        caplog.at_level(logging.WARNING, logger="palclient"),
        run_stub_master(ttl_s=b"0.6") as (stub_master, servername),
        Client(servername) as client,
    ):
        with client.checkout("X"), client.checkout("Y"):
            wait_until(lambda: "too short" in caplog.text, "the warning")
            wait_until(
                lambda: (
                    sum(target == "/v1/renewals" for _, _, target in stub_master.request_log) >= 4
                ),
                "four renewals",
            )
        assert [target for _, _, target in stub_master.request_log].count("/v1/status") == 1

    (warning,) = (record.getMessage() for record in caplog.records)
    assert warning.startswith(
        "leases of 0.6 s are too short for a triad whose failover takes up to 79 s"
    )
    # The warning recommends the shortest TTL that survives such a failover.
    assert "at least 133.1 s" in warning


# --- many leases ----------------------------------------------------------------------------------


@pytest.mark.long
def test_many_leases_share_renewal_thread_and_use_at_most_1_kib_each() -> None:
    """Holding many leases must need only one renewal thread and little memory.

    300 leases stand in for 10,000: at both sizes, the client's hash tables are equally full.
    """
    lease_count = 300
    threads_before = set(threading.enumerate())
    with null_node() as port, Client(f"{port}@127.0.0.1") as client:
        leases: list[Lease] = [client.checkout("X")]
        # Preallocate the list, so that it is not measured.
        leases = [leases[0], *[leases[0]] * lease_count]

        gc.collect()
        tracemalloc.start()
        try:
            for index in range(1, lease_count + 1):
                leases[index] = client.checkout("X")
            gc.collect()
            # On Windows the renewal thread has 144 KiB while it waits, for any number of leases.
            snapshot = tracemalloc.take_snapshot()
            if sys.platform == "win32":
                exclude_wakeup = tracemalloc.Filter(inclusive=False, filename_pattern="*wakeup.py")
                snapshot = snapshot.filter_traces([exclude_wakeup])
            bytes_per_lease = sum(trace.size for trace in snapshot.traces) / lease_count
        finally:
            tracemalloc.stop()

        renewal_threads = [
            thread
            for thread in threading.enumerate()
            if thread.name == "palclient-renewal" and thread not in threads_before
        ]
        assert len(renewal_threads) == 1
        assert bytes_per_lease <= 1024
        # Since Python 3.12, supporting weak references takes 8 more bytes.
        assert sys.getsizeof(leases[0]) <= (80 if sys.version_info >= (3, 12) else 72)
    assert {lease.state.value for lease in leases} == {"returned"}


def test_event_arriving_as_idle_wait_times_out_is_delivered() -> None:
    """An event that arrives just as the event thread's idle wait times out must not be lost.

    A wait that has timed out must still reacquire the lock, and ``deliver`` may get it first.
    """
    dispatcher = ThreadEventDispatcher()
    events: list[Event] = []
    pending = [Resumed(gap_s=2)]

    def deliver_then_time_out(_timeout: float) -> bool:
        if pending:
            dispatcher.deliver([events.append], pending.pop())
        return False

    with patch.object(dispatcher._has_changed, "wait", deliver_then_time_out):
        dispatcher.deliver([events.append], Resumed(gap_s=1))
        dispatcher.join()
    assert events == [Resumed(gap_s=1), Resumed(gap_s=2)]
