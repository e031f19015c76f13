"""A wave of TLS connections costs little until each has its place, and leaves turns to etcd."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from palserver.web import accept_queue as lobby_module
from palserver.web.accept_queue import TlsAcceptQueue
from palserver.web.handshakes import wait_for_admission
from palserver.web.scheduler import RequestScheduler
from tests.support.systems import needs_linux


@pytest.fixture
def pair():
    with ExitStack() as stack:
        yield lambda: [stack.enter_context(each) for each in socket.socketpair()]


@pytest.fixture
def admitted():
    return []


@pytest.fixture
def lobby(admitted, monkeypatch):
    monkeypatch.setattr(lobby_module, "HANDSHAKE_SLOTS", 2)
    return TlsAcceptQueue(lambda _, address: admitted.append(address))


def test_beyond_the_places_the_newest_connection_is_next(lobby, admitted, pair):
    for address in "abcde":
        lobby.add(pair()[0], address)
    assert admitted == ["a", "b"]
    assert len(lobby) == 3
    for address in "abe":
        lobby.release_slot(address)
    assert admitted == ["a", "b", "e", "d", "c"]
    assert len(lobby) == 0


def test_an_address_that_loops_keeps_no_other_out(lobby, admitted, pair):
    for address in "aaaaab":
        lobby.add(pair()[0], address)
    assert admitted == ["a", "a", "b"]
    lobby.release_slot("b")
    assert len(lobby) == 3


def test_busy_addresses_share_slots_and_do_not_block_each_other(lobby, admitted, pair):
    for address in "abaabb":
        lobby.add(pair()[0], address)
    assert admitted == ["a", "b"]
    lobby.release_slot("a")
    assert admitted == ["a", "b", "a"]


@needs_linux("only there a socket tells that its client has left")
def test_who_has_given_up_is_closed_and_who_is_patient_is_served(
    lobby, admitted, pair, monkeypatch
):
    pairs = {address: pair() for address in ("a", "b", "gone", "patient")}
    for address, (sock, _) in pairs.items():
        lobby.add(sock, address)
    pairs["gone"][1].close()
    lobby.sweep()
    assert len(lobby) == 2
    monkeypatch.setattr(lobby_module, "CLIENT_TIMEOUT_S", -1)
    lobby.sweep()
    assert admitted == ["a", "b", "patient"]
    assert pairs["gone"][0].fileno() == -1


def test_work_of_many_turns_waits_for_few_handshakes(pair, monkeypatch):
    """A call to etcd is such work. One handshake in each turn would be 50."""
    monkeypatch.setattr("palserver.web.handshakes.MAX_QUEUE_WAIT_S", float("inf"))

    async def count():
        scheduler, sock = RequestScheduler(lambda: False, 0.0), pair()[0]
        waiting = [
            asyncio.create_task(wait_for_admission(scheduler, str(n), sock)) for n in range(100)
        ]
        for _ in range(50):
            await asyncio.sleep(0)
        begun = sum(each.done() for each in waiting)
        await asyncio.gather(*waiting)
        return begun

    assert 1 <= asyncio.run(count()) <= 10
