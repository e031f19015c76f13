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
    Computer,
    Killed,
    Network,
    Office,
    Program,
)

HOUR_S = 3600


class Desk:
    """The computer of ann, whose programs borrow from the server of the office."""

    def __init__(self, office, folder, monkeypatch):
        self.office, self.site, self._patch = office, office.site, monkeypatch.setattr
        self.computer, self._fault, self._pid = Computer("pc", folder / "pc"), "", 0
        send = Network.exchange

        def exchange(network, call, wakeup):
            if self._fault and call.request.method == "PUT":
                self.trouble(self._fault, 20)
                self._fault = ""
            return send(network, call, wakeup)

        self._patch(Network, "exchange", exchange)

    def start(self, display=":0"):
        """Start a program, and return its client."""
        self.office.running, self._pid = Program(self.computer), self._pid + 1
        holder = Holder(user="ann", host="pc", display=display, pid=self._pid)
        keys = [self.office.key.public]
        self.office.running.client = Client(SERVERNAME, holder=holder, publisher_keys=keys)
        return self.office.running.client

    def checkout(self, display=":0", **arguments):
        """Start a program, and return its lease."""
        return self.office.keep(self.start(display).checkout("F", **arguments))

    def borrowed_lease(self):
        """Return a lease on a loan of an hour."""
        lease = self.checkout()
        lease.borrow(for_s=HOUR_S)
        return lease

    def trouble(self, kind, seconds=inf):
        """Disturb the network; see ``Computer``."""
        self.computer.trouble, self.computer.trouble_until = kind, self.office.now + seconds

    def fail(self, fault, call, timeout=1, **arguments):
        """Make a call whose first change meets 20 s of trouble, and return its error."""
        self._fault = fault
        with pytest.raises(TriadUnavailable) as caught:
            call(timeout=timeout, **arguments)
        return caught.value

    def kill_during(self, fault, call, **arguments):
        """Kill the program while its change meets that trouble, and let the trouble pass."""
        self._fault, self.office.interruption = fault, (self.office.now + 0.5, Killed)
        with pytest.raises(Killed):
            call(**arguments)
        self.office.wait(21)

    def ignore_replaces(self):
        """Let the server, as older ones do, grant further seats where it should replace some."""
        read_call = codec.decode_request

        def read_older(*, body, **rest):
            known = {
                name: each for name, each in json.loads(body or "{}").items() if name != "replaces"
            }
            return read_call(body=body and json.dumps(known).encode(), **rest)

        self._patch(codec, "decode_request", read_older)

    def seats(self):
        """Return how many seats the server counts, and how many loans."""
        self.site.request(Usage())
        [pool] = self.site.last_response["features"]
        return pool["in_use"], len(pool.get("lingering", ()))

    def files(self):
        """Return the kinds of files in the folder of the loans."""
        return sorted(path.suffix for path in files.get_directory().glob("*"))

    def hours_left(self):
        """Return the whole hours that remain of each loan."""
        ends = [seat.until.timestamp() for seat in self.office.running.client.borrowed()]
        return sorted(round((end - self.office.wall_s) / HOUR_S) for end in ends)


@pytest.fixture
def open_desk(tmp_path, monkeypatch):
    def open_with(seats=1, **terms):
        sold = {"seats": seats, "borrow_hours": 9, **terms}
        office = stack.enter_context(Office(tmp_path, monkeypatch.setattr, Random(0), sold))
        return Desk(office, tmp_path, monkeypatch)

    with ExitStack() as stack:
        yield open_with


@pytest.fixture
def desk(open_desk):
    return open_desk()


def reason_of(call, *arguments, **more):
    with pytest.raises(ConfigError) as caught:
        call(*arguments, **more)
    return caught.value.reason


def full_disk():
    return patch.object(files, "replace_file", side_effect=OSError(28, "No space left"))
