"""The time limits of the public calls, on the virtual clock."""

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
    "without quorum": scripted_triad.no_quorum(7),
    "electing": scripted_triad.electing(7),
    "overloaded": scripted_triad.overloaded(7, 30),
}
each_fault = pytest.mark.parametrize("fault", FAULTS.values(), ids=list(FAULTS))
about = partial(pytest.approx, abs=0.02)


def serve(part, call, now):
    """Grant everything, with the nonce of the request."""
    reply = scripted_triad.respond_with_success(part, call, now)
    nonce = json.loads(call.request.body or "{}").get("nonce")
    return ScriptedResponse(status=reply.status, body={**reply.body, "nonce": nonce})


def finish(result):
    """Return the result of a call of either client."""

    async def wait():
        return await result

    return asyncio.run(wait()) if inspect.isawaitable(result) else result


def took_s(triad, call, error=None):
    """Return the virtual duration of a call, which must raise ``error`` if one is given."""
    began = triad.runner.now
    if error is None:
        finish(call())
    else:
        with pytest.raises(error):
            finish(call())
    return triad.runner.now - began


@pytest.fixture
def triad(monkeypatch):
    """Run the flows of this thread against a scripted triad. Nothing is renewed."""
    triad, own = scripted_triad.ScriptedTriad(), threading.current_thread()
    triad.set_behavior("primary", scripted_triad.master(7, serve, ttl_s=100))

    def here(virtual, real):
        return lambda *given: virtual(*given) if threading.current_thread() is own else real(*given)

    def run(flow, *_):
        return triad.runner.run_until_complete(triad.spawn(flow))

    async def run_async(flow, *_):
        return run(flow)

    swaps = [
        ("monotonic", monotonic, lambda: triad.runner.now),
        ("run", blocking_runner.run, run),
        ("run", asyncio_runner.run, run_async),
    ]
    clients = [
        each for name, each in tuple(sys.modules.items()) if name.startswith("palclient.client.")
    ]
    for module in (*clients, process_exit):
        for name, real, virtual in swaps:
            if getattr(module, name, None) is real:
                monkeypatch.setattr(module, name, here(virtual, real))
    monkeypatch.setattr(RenewalThread, "start", lambda _: None)
    monkeypatch.setattr(process_exit, "register", lambda _: None)
    monkeypatch.setattr(
        "palclient.client.sessions.session.ClusterSession.close_later", lambda _: None
    )
    return triad


@pytest.fixture(params=[Client, AsyncClient])
def client(request, triad):  # noqa: ARG001 - it replaces the network
    """A client of the scripted triad."""
    return request.param(scripted_triad.TRIAD_SERVERNAME)


@each_fault
@pytest.mark.parametrize("timeout", [0.2, 7])
def test_a_checkout_fails_at_its_timeout(triad, client, fault, timeout):
    """The timeout is an argument of the call, or an option of the client."""
    triad.behaviors[:] = [fault] * 3
    for checkout in (
        partial(client.checkout, timeout=timeout),
        client.with_options(timeout=timeout).checkout,
    ):
        assert took_s(triad, partial(checkout, "CAD"), TriadUnavailable) == about(timeout)


def test_a_timeout_of_zero_does_not_wait(triad, client):
    """Each node is asked once."""
    triad.behaviors[:] = [scripted_triad.down()] * 3
    assert took_s(triad, lambda: client.checkout("CAD", timeout=0), TriadUnavailable) == about(0)


@each_fault
def test_faulty_nodes_hardly_delay_a_master(triad, client, fault):
    """One stagger for the checkout, none for the return."""
    triad.behaviors[:] = [fault, scripted_triad.master(8, serve), fault]
    assert took_s(triad, lambda: finish(client.checkout("CAD")).checkin()) < 0.07


def test_a_denial_comes_at_once_or_after_wait(triad, client):
    """The timeout does not prolong it."""
    triad.set_behavior("primary", scripted_triad.denying_master(7, "seats-taken"))
    assert took_s(triad, lambda: client.checkout("CAD"), SeatsTaken) == about(0)
    assert took_s(triad, lambda: client.checkout("CAD", wait=3), SeatsTaken) == about(3)
    triad.set_behavior("primary", scripted_triad.denying_master(7, "feature-unknown"))
    assert took_s(triad, lambda: client.checkout("CAD", wait=3), CheckoutDenied) == about(0)


@each_fault
def test_checkin_and_close_give_up_after_2_s(triad, client, fault):
    """Neither raises."""
    for release in (lambda lease: lease.checkin(), lambda _: close(client)):
        triad.set_behavior("primary", scripted_triad.master(7, serve))
        lease = finish(client.checkout("CAD"))
        triad.behaviors[:] = [fault] * 3
        assert took_s(triad, partial(release, lease)) == about(2)


def close(client, **options):
    """Close a client of either kind."""
    return client.close(**options) if isinstance(client, Client) else client.aclose(**options)


@pytest.mark.parametrize("fault", ["refusing", "silent", "garbled", "resetting"])
def test_only_the_first_checkin_waits_for_silent_servers(triad, client, fault):
    """The later ones are still sent, also by other clients."""
    other = Client(scripted_triad.TRIAD_SERVERNAME)
    leases = [finish(each.checkout("CAD")) for each in (client, client, other, client)]
    triad.behaviors[:] = [FAULTS[fault]] * 3
    assert took_s(triad, leases[0].checkin) == about(2)
    for release in (leases[1].checkin, leases[2].checkin, partial(close, client)):
        requests = sum(triad.request_counts().values())
        assert took_s(triad, release) == about(UNRESPONSIVE_CHECKIN_TIMEOUT_S)
        assert sum(triad.request_counts().values()) > requests


def test_a_response_during_the_short_wait_restores_the_full_one(triad, client):
    """A master may be elected soon."""
    leases = [finish(client.checkout("CAD")) for _ in range(2)]
    triad.behaviors[:] = [scripted_triad.down()] * 3
    took_s(triad, leases[0].checkin)
    triad.behaviors[:] = [scripted_triad.no_quorum(7)] * 3
    assert took_s(triad, leases[1].checkin) == about(2)


def test_a_short_timeout_does_not_mark_the_servers_as_silent(triad, client):
    """They may only be slow."""
    other = Client(scripted_triad.TRIAD_SERVERNAME)
    leases = [finish(each.checkout("CAD")) for each in (client, other)]
    triad.behaviors[:] = [scripted_triad.frozen()] * 3
    took_s(triad, partial(close, client, timeout=0.1))
    assert took_s(triad, leases[1].checkin) == about(2)


def test_closing_in_the_background_keeps_trying_at_silent_servers(triad):
    """Nobody waits for it, so it uses all of its time."""
    client = Client(scripted_triad.TRIAD_SERVERNAME)
    leases = [client.checkout("CAD") for _ in range(2)]
    triad.behaviors[:] = [scripted_triad.down()] * 3
    leases[0].checkin()
    client.close()
    flow = leases[1]._session.close_flow(is_background=True)
    assert took_s(triad, lambda: triad.runner.run_until_complete(triad.spawn(flow))) > 1.9


@each_fault
@pytest.mark.parametrize("clients, limit_s", [(1, 1), (5, 2)])
def test_the_exit_takes_1_s_for_a_client_and_2_s_in_all(triad, fault, clients, limit_s):
    """A signal returns the seats in the same way."""
    leases = [Client(scripted_triad.TRIAD_SERVERNAME).checkout("CAD") for _ in range(clients)]
    triad.behaviors[:] = [fault] * 3
    sessions = [lease._session for lease in leases]
    assert took_s(triad, lambda: process_exit.close_each(sessions)) == about(limit_s)


def test_wait_lost_ends_at_its_timeout_or_before_the_ttl(triad, monkeypatch):
    """It needs no renewal thread."""
    with Client(scripted_triad.TRIAD_SERVERNAME).checkout("CAD") as lease:
        net = triad.runner
        monkeypatch.setattr(
            lease._session.pool.events.condition, "wait", lambda s: net.run_until(net.now + s)
        )
        assert took_s(triad, lambda: lease.wait_lost(10)) == about(10)
        assert took_s(triad, lease.wait_lost) == about(87.75)
        with pytest.raises(LeaseLost) as caught:
            lease.ensure_held()
        assert caught.value.last_confirmed_s_ago == about(97.75)
