"""The HTTP layer logs an unexpected error, and keeps serving."""

import asyncio
from unittest.mock import DEFAULT, Mock, patch

import pytest

from palserver.web import accept_queue, handshakes, listener
from palserver.web.listener import RETRY_INTERVAL_S, SHUTDOWN_TIMEOUT_S
from palserver.web.scheduler import ERROR_PAUSE_S


def pop_logged_errors(caplog):
    """Return the logged exception types, so that the ``loop`` fixture does not fail the test."""
    error_types = [record.exc_info[0] for record in caplog.records]
    caplog.clear()
    return error_types


def is_served(web, loop):
    client = web.connect()
    loop.advance(RETRY_INTERVAL_S)
    if web.node.files.tls:
        assert client.try_handshake()
    return client.request().status == 200


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("position", [0, 1], ids=["first", "in-burst"])
def test_connection_without_address_is_closed_silently(start_web, loop, has_tls, position):
    """macOS reports no address for an IPv6 client that reset before it was accepted."""
    web = start_web(has_tls=has_tls)
    clients = [web.enqueue_client() for _ in range(2)]
    sock, _ = web.listener.backlog[position]
    web.listener.backlog[position] = sock, None
    assert [client.is_closed for client in clients] == [position == 0, position == 1]
    assert is_served(web, loop)


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize(
    "error, is_logged", [(MemoryError, True), (OSError, True), (ConnectionAbortedError, False)]
)
def test_failed_accepts_keep_no_socket_or_handshake_slot(
    start_web, loop, caplog, monkeypatch, *, has_tls, error, is_logged
):
    monkeypatch.setattr(accept_queue, "HANDSHAKE_SLOTS", 2)
    web = start_web(has_tls=has_tls, max_sockets=2)
    with patch.object(listener, "ClientConnection", side_effect=error):
        clients = [web.enqueue_client(f"192.0.2.{number}") for number in range(3)]
        loop.advance(4 * RETRY_INTERVAL_S)
    assert all(client.is_closed for client in clients)
    assert is_served(web, loop)
    assert pop_logged_errors(caplog) == ([error] if is_logged else [])


def test_queued_socket_is_closed_if_its_admission_fails(monkeypatch):
    monkeypatch.setattr(accept_queue, "HANDSHAKE_SLOTS", 1)
    queue = accept_queue.TlsAcceptQueue(Mock(side_effect=[None, MemoryError]))
    queued = Mock()
    queue.add(Mock(), "a")
    queue.add(queued, "b")
    with pytest.raises(MemoryError):
        queue.release_slot("a")
    queued.close.assert_called_once()


def test_lasting_accept_error_neither_spins_nor_delays_shutdown(web, loop, caplog):
    web.connect()
    with patch.object(web.server, "_wait_for_free_descriptor", side_effect=RuntimeError) as wait:
        web.connect()
        loop.advance(2)
        loop.run_until_complete(asyncio.wait_for(web.server.close(), SHUTDOWN_TIMEOUT_S))
    assert wait.call_count == pytest.approx(2 / RETRY_INTERVAL_S, abs=2)
    assert web.listener.fileno() == -1
    assert pop_logged_errors(caplog) == [RuntimeError]


def test_lasting_error_in_handshakes_is_logged_once(start_web, loop, caplog):
    web = start_web(has_tls=True)
    with patch.object(handshakes, "detect_tls", side_effect=RuntimeError):
        assert all(web.connect().is_closed for _ in range(3))
    assert is_served(web, loop)
    assert caplog.messages == ["Unexpected error while opening a connection. Continuing."]
    assert pop_logged_errors(caplog) == [RuntimeError]


@pytest.mark.parametrize("method", ["run_slice", "_is_stale", "_resolve"])
def test_queued_handshake_is_admitted_after_error_in_scheduler(web, loop, caplog, method):
    scheduler = web.server.scheduler
    queue = scheduler.fair_queue
    failing = Mock(wraps=getattr(queue, method), side_effect=[RuntimeError, DEFAULT])
    with patch.object(queue, "try_admit", return_value=False), patch.object(queue, method, failing):
        handshake = loop.create_task(scheduler.wait_for_handshake("a", lambda: False))
        loop.advance(2 * ERROR_PAUSE_S)
    assert handshake.result() is True
    assert pop_logged_errors(caplog) == [RuntimeError]
