"""The example for any toolkit, with a queue in place of the GUI's event loop."""

import runpy
import threading
from collections import deque
from functools import partial
from types import SimpleNamespace

import pytest

from palclient import Client
from tests.support.processes.children import ROOT, wait_until
from tests.support.processes.servers import ServerProcess

pytestmark = [pytest.mark.real, pytest.mark.long]

# run_path returns a copy of the globals, which a test could not patch.
EXAMPLE = runpy.run_path(str(ROOT / "examples/own_dialog.py"))["Seat"].release.__globals__
HELD = (True, "")
FIRST_IN_QUEUE = (False, "You are number 1 of 1 in the queue.")


class StubWindow:
    """Records what the example shows. Posted calls only run during `wait_for`."""

    def __init__(self):
        self.calls = deque()
        self.base = []
        self.add_on = []
        self.base_seat = self._request("request_base", self.base)
        self.add_on_seat = None

    def _request(self, function_name, states):
        return EXAMPLE[function_name](
            lambda *call: self.calls.append(call), lambda *state: states.append(state)
        )

    def request_add_on(self):
        """Queue for the add-on, as its menu item would."""
        self.add_on.clear()
        self.add_on_seat = self._request("request_add_on", self.add_on)

    def close(self):
        """Release both seats."""
        self.base_seat.release()
        if self.add_on_seat:
            self.add_on_seat.release()

    def wait_for(self, condition):
        """Run the event loop until ``condition`` is true."""

        def step():
            while self.calls:
                function, *arguments = self.calls.popleft()
                function(*arguments)
            return condition()

        wait_until(step, "the window's state")


@pytest.fixture
def server(tmp_path, dialog_environ):
    with ServerProcess(tmp_path / "server") as server:
        server.write_license(SKETCH="permanent 1 BORROW=720", SKETCH_PDF="permanent 1")
        dialog_environ["PALCLIENT_SERVERNAME"] = server.start("--ttl", "3").servername
        yield server


@pytest.fixture
def window(server):  # noqa: ARG001 - the server must outlive the window
    window = StubWindow()
    window.wait_for(lambda: window.base[-1:] == [HELD])
    yield window
    window.close()


def test_cancelling_queued_add_on_keeps_base_seat(server, window):
    with Client(server.servername) as other, other.checkout("SKETCH_PDF") as other_lease:
        window.request_add_on()
        window.wait_for(lambda: window.add_on[-1:] == [FIRST_IN_QUEUE])
        wait_until(lambda: window.calls, "a call that is posted before Cancel")
        window.add_on.clear()
        window.add_on_seat.release()
        window.wait_for(lambda: server.pool("SKETCH_PDF")["queued"] == 0)
        assert window.add_on == []
        assert window.base_seat.lease.valid
        assert server.pool("SKETCH")["in_use"] == 1

        window.request_add_on()
        window.wait_for(lambda: window.add_on[-1:] == [FIRST_IN_QUEUE])
        other_lease.checkin()
        window.wait_for(lambda: window.add_on[-1] == HELD)

    window.close()
    wait_until(
        lambda: server.pool("SKETCH")["in_use"] == server.pool("SKETCH_PDF")["in_use"] == 0,
        "both check-ins",
    )


def test_window_is_read_only_while_seat_is_lost(server, window):
    server.kill()
    window.wait_for(lambda: window.base[-1] != HELD)
    is_held, message = window.base[-1]
    assert not is_held
    assert "Save your work" in message

    server.start("--ttl", "3")
    window.wait_for(lambda: window.base[-1] == HELD)


def test_start_without_servers_retries_until_seat_is_held(server, monkeypatch):
    """A laptop's VPN may connect after the application has started."""
    monkeypatch.setitem(EXAMPLE, "Client", partial(Client, timeout=0))
    monkeypatch.setitem(EXAMPLE, "RETRY_INTERVAL_S", 0.1)
    server.kill()
    window = StubWindow()
    try:
        window.wait_for(lambda: window.base)
        is_held, message = window.base[-1]
        assert not is_held
        assert "VPN" in message

        server.start("--ttl", "3")
        window.wait_for(lambda: window.base[-1] == HELD)
    finally:
        window.close()


def test_release_ends_retries_that_pause_between_attempts(server, monkeypatch):
    pauses = []

    def sleep(duration_s):
        pauses.append((duration_s, threading.current_thread()))
        wait_until(lambda: windows, "the window")
        windows[0].close()

    monkeypatch.setitem(EXAMPLE, "Client", partial(Client, timeout=0))
    monkeypatch.setitem(EXAMPLE, "time", SimpleNamespace(sleep=sleep))
    server.kill()
    windows = []
    windows.append(StubWindow())
    wait_until(lambda: pauses and not pauses[0][1].is_alive(), "the end of the retries")
    assert [duration_s for duration_s, _ in pauses] == [5]


def test_denied_add_on_shows_error(server, window):
    server.write_license(SKETCH="permanent 1")
    server.kill()
    server.start("--ttl", "3")
    window.request_add_on()
    window.wait_for(lambda: window.add_on)

    [(is_held, message)] = window.add_on
    assert not is_held
    assert "no license for SKETCH_PDF" in message
