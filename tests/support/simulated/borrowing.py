"""A simulated workstation that borrows seats."""

import json
from contextlib import ExitStack
from math import inf
from random import Random
from unittest.mock import patch

import pytest

from palclient import Client, ConfigError, Holder, TriadUnavailable
from palclient.client.sources.borrowed import files
from palserver.model.requests import Usage
from palserver.wire import codec
from tests.support.simulated.clients import (
    SERVERNAME,
    ClientSimulation,
    ProcessKilled,
    SimulatedComputer,
    SimulatedProcess,
    SimulatedTransport,
)

HOUR_S = 3600


class SimulatedBorrower:
    """The computer of ann, whose programs borrow from the server of the office."""

    def __init__(self, simulation, folder, monkeypatch):
        self.simulation, self.server, self._patch = (
            simulation,
            simulation.server,
            monkeypatch.setattr,
        )
        self.computer, self._fault, self._pid = SimulatedComputer("pc", folder / "pc"), "", 0
        send = SimulatedTransport.exchange

        def exchange(network, call, wakeup):
            if self._fault and call.request.method == "PUT":
                self.set_network_fault(self._fault, 20)
                self._fault = ""
            return send(network, call, wakeup)

        self._patch(SimulatedTransport, "exchange", exchange)

    def start_client(self, display=":0"):
        """Start a program, and return its client."""
        self.simulation.current_process, self._pid = SimulatedProcess(self.computer), self._pid + 1
        holder = Holder(user="ann", host="pc", display=display, pid=self._pid)
        keys = [self.simulation.publisher_key.public]
        self.simulation.current_process.client = Client(
            SERVERNAME, holder=holder, publisher_keys=keys
        )
        return self.simulation.current_process.client

    def checkout(self, display=":0", **arguments):
        """Start a program, and return its lease."""
        return self.simulation.track_lease(self.start_client(display).checkout("F", **arguments))

    def checkout_and_borrow(self):
        """Return a lease on a loan of an hour."""
        lease = self.checkout()
        lease.borrow(for_s=HOUR_S)
        return lease

    def set_network_fault(self, kind, seconds=inf):
        """Disturb the network; see ``Computer``."""
        self.computer.network_fault, self.computer.network_fault_until = (
            kind,
            self.simulation.now + seconds,
        )

    def fail_with_fault(self, fault, call, timeout=1, **arguments):
        """Make a call whose first change meets 20 s of trouble, and return its error."""
        self._fault = fault
        with pytest.raises(TriadUnavailable) as caught:
            call(timeout=timeout, **arguments)
        return caught.value

    def kill_during_fault(self, fault, call, **arguments):
        """Kill the program while its change meets that trouble, and let the trouble pass."""
        self._fault, self.simulation.next_interruption = (
            fault,
            (self.simulation.now + 0.5, ProcessKilled),
        )
        with pytest.raises(ProcessKilled):
            call(**arguments)
        self.simulation.advance(21)

    def disable_seat_replacement(self):
        """Let the server, as older ones do, grant further seats where it should replace some."""
        read_call = codec.decode_request

        def read_older(*, body, **rest):
            known = {
                name: each for name, each in json.loads(body or "{}").items() if name != "replaces"
            }
            return read_call(body=body and json.dumps(known).encode(), **rest)

        self._patch(codec, "decode_request", read_older)

    def used_and_borrowed_counts(self):
        """Return how many seats the server counts, and how many loans."""
        self.server.request(Usage())
        [pool] = self.server.last_response["features"]
        return pool["in_use"], len(pool.get("lingering", ()))

    def stored_file_suffixes(self):
        """Return the kinds of files in the folder of the loans."""
        return sorted(path.suffix for path in files.get_directory().glob("*"))

    def borrowed_hours_left(self):
        """Return the whole hours that remain of each loan."""
        ends = [
            seat.until.timestamp() for seat in self.simulation.current_process.client.borrowed()
        ]
        return sorted(round((end - self.simulation.wall_s) / HOUR_S) for end in ends)


@pytest.fixture
def make_borrower(tmp_path, monkeypatch):
    def open_with(seats=1, **terms):
        sold = {"seats": seats, "borrow_hours": 9, **terms}
        simulation = stack.enter_context(
            ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), sold)
        )
        return SimulatedBorrower(simulation, tmp_path, monkeypatch)

    with ExitStack() as stack:
        yield open_with


@pytest.fixture
def borrower(make_borrower):
    return make_borrower()


def config_error_reason(call, *arguments, **more):
    with pytest.raises(ConfigError) as caught:
        call(*arguments, **more)
    return caught.value.reason


def full_disk():
    return patch.object(files, "replace_file", side_effect=OSError(28, "No space left"))
