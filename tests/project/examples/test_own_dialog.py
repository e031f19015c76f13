"""The example for any toolkit, with a queue in place of the GUI's event loop."""

import runpy
from collections import deque

import pytest

from palclient import Client
from tests.support.processes.children import ROOT, wait_until
from tests.support.processes.servers import ServerProcess

pytestmark = [pytest.mark.real, pytest.mark.long]

Licensing = runpy.run_path(str(ROOT / "examples/own_dialog.py"))["Licensing"]
HELD = (True, "")
FIRST_IN_QUEUE = (False, "You are number 1 of 1 in the queue.")


class StubWindow:
    """Records what the example shows. Posted calls only run during `wait_for`."""

    def __init__(self):
        self.calls = deque()
        self.base = []
        self.add_on = []
        self.licensing = Licensing(
            lambda *call: self.calls.append(call),
            lambda *state: self.base.append(state),
            lambda *state: self.add_on.append(state),
        )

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
    window.licensing.close()


def test_cancelling_queued_add_on_keeps_base_seat(server, window):
    with Client(server.servername) as other, other.checkout("SKETCH_PDF") as other_lease:
        window.licensing.request_add_on()
        window.wait_for(lambda: window.add_on[-1:] == [FIRST_IN_QUEUE])
        wait_until(lambda: window.calls, "a call that is posted before Cancel")
        window.licensing.cancel_add_on()
        window.wait_for(lambda: server.pool("SKETCH_PDF")["queued"] == 0)
        assert window.add_on[-1] == (False, "")
        assert window.licensing.base.lease.valid
        assert server.pool("SKETCH")["in_use"] == 1

        window.licensing.request_add_on()
        window.wait_for(lambda: window.add_on[-1] == FIRST_IN_QUEUE)
        other_lease.checkin()
        window.wait_for(lambda: window.add_on[-1] == HELD)

    window.licensing.close()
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


def test_denied_add_on_shows_error(server, window):
    server.write_license(SKETCH="permanent 1")
    server.kill()
    server.start("--ttl", "3")
    window.licensing.request_add_on()
    window.wait_for(lambda: window.add_on)

    [(is_held, message)] = window.add_on
    assert not is_held
    assert "no license for SKETCH_PDF" in message
