"""The timeouts of the public methods, on the virtual clock."""

import asyncio
import inspect
import json
import sys
import threading
from functools import partial

import pytest

from palclient import AsyncClient, CheckoutDenied, Client, LeaseLost, SeatsTaken, TriadUnavailable
from palclient.client.sessions.checkin import UNRESPONSIVE_CHECKIN_TIMEOUT_S
from palclient.core.flow import FailureKind
from palclient.platforms.clock import monotonic
from palclient.runtime import asyncio_runner, blocking_runner, process_exit
from palclient.runtime.renewal_thread import RenewalThread
from tests.support.simulated import scripted_triad
from tests.support.simulated.runner import ScriptedResponse

FAULTS = {
    "refusing": scripted_triad.down(),
    "silent": scripted_triad.frozen(),
    "garbled": scripted_triad.unrelated_service(),
    "resetting": scripted_triad.failing_with(FailureKind.RESET, sent=True),
    "without quorum": scripted_triad.no_quorum(term=7),
    "electing": scripted_triad.electing(term=7),
    "overloaded": scripted_triad.overloaded(term=7, retry_after_s=30),
}
parametrize_faults = pytest.mark.parametrize("fault", FAULTS.values(), ids=list(FAULTS))
approx = partial(pytest.approx, abs=0.02)


def grant_all(behavior, request, now):
    """Return a successful response that echoes the request's nonce."""
    response = scripted_triad.respond_with_success(behavior, request, now)
    nonce = json.loads(request.request.body or "{}").get("nonce")
    return ScriptedResponse(status=response.status, body={**response.body, "nonce": nonce})


def await_if_needed(result):
    """Return ``result``, awaiting it first if it comes from the async client."""

    async def wait():
        return await result

    return asyncio.run(wait()) if inspect.isawaitable(result) else result


def duration_of(triad, call, error=None):
    """Return the virtual duration of a call, which must raise ``error`` if one is given."""
    started_at = triad.runner.now
    if error is None:
        await_if_needed(call())
    else:
        with pytest.raises(error):
            await_if_needed(call())
    return triad.runner.now - started_at


@pytest.fixture
def triad(monkeypatch):
    """Return scripted servers that replace the client's network and clock in this thread.

    Lease renewal, exit handlers and background closing are disabled.
    """
    triad = scripted_triad.ScriptedTriad()
    test_thread = threading.current_thread()
    triad.set_behavior("primary", scripted_triad.master(7, grant_all, ttl_s=100))

    def select_by_thread(virtual, real):
        """Return a function that calls ``virtual`` in the test's thread, and ``real`` in others."""
        return lambda *args: (
            virtual(*args) if threading.current_thread() is test_thread else real(*args)
        )

    # These replace the sync and async I/O runners, and run requests in virtual time.
    def run(flow, *_):
        return triad.runner.run_until_complete(triad.spawn(flow))

    async def run_async(flow, *_):
        return run(flow)

    # Each client module has imported its own reference: (name, original, replacement).
    replacements = [
        ("monotonic", monotonic, lambda: triad.runner.now),
        ("run", blocking_runner.run, run),
        ("run", asyncio_runner.run, run_async),
    ]
    client_modules = [
        module
        for name, module in tuple(sys.modules.items())
        if name.startswith("palclient.client.")
    ]
    for module in (*client_modules, process_exit):
        for name, real, virtual in replacements:
            if getattr(module, name, None) is real:
                monkeypatch.setattr(module, name, select_by_thread(virtual, real))

    monkeypatch.setattr(RenewalThread, "start", lambda _: None)
    monkeypatch.setattr(process_exit, "register", lambda _: None)
    monkeypatch.setattr(
        "palclient.client.sessions.session.ClusterSession.close_later", lambda _: None
    )
    return triad


@pytest.fixture(params=[Client, AsyncClient])
def client(request, triad):  # noqa: ARG001 - it replaces the network
    """Return a sync or async client whose requests go to the scripted triad."""
    return request.param(scripted_triad.TRIAD_SERVERNAME)


@parametrize_faults
@pytest.mark.parametrize("timeout", [0.2, 7])
def test_checkout_fails_at_timeout_when_all_nodes_are_faulty(triad, client, fault, timeout):
    """The timeout may be an argument of the call or an option of the client."""
    triad.behaviors[:] = [fault] * 3
    for checkout in (
        partial(client.checkout, timeout=timeout),
        client.with_options(timeout=timeout).checkout,
    ):
        assert duration_of(triad, partial(checkout, "CAD"), TriadUnavailable) == approx(timeout)


def test_checkout_with_zero_timeout_fails_immediately(triad, client):
    triad.behaviors[:] = [scripted_triad.down()] * 3
    assert duration_of(
        triad, lambda: client.checkout("CAD", timeout=0), TriadUnavailable
    ) == approx(0)


@parametrize_faults
def test_faulty_nodes_barely_delay_checkout_from_healthy_master(triad, client, fault):
    triad.behaviors[:] = [fault, scripted_triad.master(8, grant_all), fault]
    # The checkout tries the second node within 50 ms. The check-in goes straight to it.
    assert duration_of(triad, lambda: await_if_needed(client.checkout("CAD")).checkin()) < 0.07


def test_checkout_waits_only_if_pool_is_full_and_wait_is_set(triad, client):
    triad.set_behavior("primary", scripted_triad.denying_master(7, "seats-taken"))
    assert duration_of(triad, lambda: client.checkout("CAD"), SeatsTaken) == approx(0)
    assert duration_of(triad, lambda: client.checkout("CAD", wait=3), SeatsTaken) == approx(3)
    triad.set_behavior("primary", scripted_triad.denying_master(7, "feature-unknown"))
    assert duration_of(triad, lambda: client.checkout("CAD", wait=3), CheckoutDenied) == approx(0)


@parametrize_faults
def test_checkin_and_close_return_after_2_s_when_all_nodes_are_faulty(triad, client, fault):
    for release in (lambda lease: lease.checkin(), lambda _: close_client(client)):
        triad.set_behavior("primary", scripted_triad.master(7, grant_all))
        lease = await_if_needed(client.checkout("CAD"))
        triad.behaviors[:] = [fault] * 3
        assert duration_of(triad, partial(release, lease)) == approx(2)


def close_client(client, **options):
    """Close a sync client, or return the coroutine that closes an async one."""
    return client.close(**options) if isinstance(client, Client) else client.aclose(**options)


@pytest.mark.parametrize("fault", ["refusing", "silent", "garbled", "resetting"])
def test_only_first_checkin_waits_full_timeout_for_unresponsive_nodes(triad, client, fault):
    """Later check-ins, even by other clients, are still sent but use a shorter timeout."""
    other_client = Client(scripted_triad.TRIAD_SERVERNAME)
    leases = [
        await_if_needed(owner.checkout("CAD")) for owner in (client, client, other_client, client)
    ]
    triad.behaviors[:] = [FAULTS[fault]] * 3
    assert duration_of(triad, leases[0].checkin) == approx(2)
    for release in (leases[1].checkin, leases[2].checkin, partial(close_client, client)):
        requests_before = sum(triad.request_counts().values())
        assert duration_of(triad, release) == approx(UNRESPONSIVE_CHECKIN_TIMEOUT_S)
        assert sum(triad.request_counts().values()) > requests_before


def test_any_response_restores_full_checkin_timeout(triad, client):
    leases = [await_if_needed(client.checkout("CAD")) for _ in range(2)]
    triad.behaviors[:] = [scripted_triad.down()] * 3
    # After this failure, check-ins use a shorter timeout than the usual 2 s.
    duration_of(triad, leases[0].checkin)
    # The nodes respond again, so they may elect a master soon.
    triad.behaviors[:] = [scripted_triad.no_quorum(term=7)] * 3
    assert duration_of(triad, leases[1].checkin) == approx(2)


def test_short_close_timeout_does_not_shorten_later_checkins(triad, client):
    """Nodes that miss a 0.1 s timeout may only be slow, so the next check-in gets its full 2 s."""
    other_client = Client(scripted_triad.TRIAD_SERVERNAME)
    leases = [await_if_needed(owner.checkout("CAD")) for owner in (client, other_client)]
    triad.behaviors[:] = [scripted_triad.frozen()] * 3
    duration_of(triad, partial(close_client, client, timeout=0.1))
    assert duration_of(triad, leases[1].checkin) == approx(2)


def test_background_close_uses_full_timeout_for_unresponsive_nodes(triad):
    """A failed check-in shortens the usual 2 s timeout only for calls that block the caller."""
    client = Client(scripted_triad.TRIAD_SERVERNAME)
    leases = [client.checkout("CAD") for _ in range(2)]
    triad.behaviors[:] = [scripted_triad.down()] * 3
    leases[0].checkin()
    client.close()

    # The fixture disables background closing, so build that operation and run it here.
    flow = leases[1]._session.close_flow(is_background=True)

    assert duration_of(triad, lambda: triad.runner.run_until_complete(triad.spawn(flow))) > 1.9


@parametrize_faults
@pytest.mark.parametrize("client_count, expected_s", [(1, 1), (5, 2)])
def test_exit_waits_1_s_per_client_and_2_s_in_total(triad, fault, client_count, expected_s):
    leases = [Client(scripted_triad.TRIAD_SERVERNAME).checkout("CAD") for _ in range(client_count)]
    triad.behaviors[:] = [fault] * 3
    sessions = [lease._session for lease in leases]
    assert duration_of(triad, lambda: process_exit.close_each(sessions)) == approx(expected_s)


def test_wait_lost_returns_at_timeout_or_lease_expiry(triad, monkeypatch):
    """Nothing renews the lease, so it expires at 97.75 s: its 100 s TTL minus safety margins."""
    with Client(scripted_triad.TRIAD_SERVERNAME).checkout("CAD") as lease:
        runner = triad.runner
        # Make waiting advance the virtual clock.
        monkeypatch.setattr(
            lease._session.pool.events.condition,
            "wait",
            lambda seconds: runner.run_until(runner.now + seconds),
        )
        assert duration_of(triad, lambda: lease.wait_lost(10)) == approx(10)
        assert duration_of(triad, lease.wait_lost) == approx(87.75)
        with pytest.raises(LeaseLost) as exc_info:
            lease.ensure_held()
        assert exc_info.value.last_confirmed_s_ago == approx(97.75)
