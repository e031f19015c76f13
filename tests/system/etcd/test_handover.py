"""Which HTTP requests count as evidence that clients can or cannot reach a real master.

The triad simulation tests the decisions that follow, and tests/system/partial_failures uses real
firewalls.
"""

from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial

import httpx
import pytest

from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad, assert_doctor_reports
from tests.support.processes.children import wait_until
from tests.support.processes.console import ConsoleClient
from tests.support.processes.servers import new_checkout_id

ACCESS_KEY = "site-0123456789abcdef"
AUTHORIZATION = {"Authorization": f"Bearer {ACCESS_KEY}"}
CHECKOUT = {"feature": "F", "version": "1.0", "count": 1, "holder": {"user": "bo", "host": "pc1"}}

# Longer than a handover takes.
OBSERVATION_S = 7

SERVER_WITHOUT_RETURN_DELAY = """
import runpy
from palserver.triad.election import handover
handover.MIN_RETURN_DELAY_S = 0
runpy.run_module("palserver", run_name="__main__")
"""


@pytest.fixture
def triad(tmp_path, etcd):
    """A running triad with PRIMARY_IS_MASTER and an access key."""
    keys = tmp_path / "keys"
    keys.write_text(ACCESS_KEY)
    program = "-c", SERVER_WITHOUT_RETURN_DELAY
    with PalserverTriad(tmp_path, etcd, "--access-keys", keys, program=program) as triad:
        # The longer heartbeat prevents unrelated elections on a busy machine.
        triad.write_license("PRIMARY_IS_MASTER HEARTBEAT_INTERVAL=3")
        triad.start()
        wait_until(lambda: triad.wait_until_serving() is triad.primary, "failback", TRIAD_TIMEOUT_S)
        yield triad


def connect(server, headers):
    """Return an HTTP client for one server, which sends ``headers`` with every request."""
    url = f"http://{server.host}:{server.port}"
    return httpx.Client(base_url=url, headers=headers, timeout=TRIAD_TIMEOUT_S, trust_env=False)


def long_poll_standby(triad, method, path, body, *, headers, wait_s):
    """Send a request to the secondary as a client does that cannot reach the master."""
    long_poll = {"Prefer": f"wait={wait_s}", "After-Term": str(triad.primary.status()["term"])}
    with connect(triad.nodes[1], headers | long_poll) as standby:
        return standby.request(method, path, json=body)


def strand_checkout(triad, *, wait_s, send_traffic):
    """Long-poll a standby for a checkout, as if the master were unreachable. Return the status.

    ``send_traffic`` is called repeatedly until the response arrives.
    """
    path = f"/v1/checkouts/{new_checkout_id()}"
    with ThreadPoolExecutor() as pool:
        response = pool.submit(
            long_poll_standby, triad, "PUT", path, CHECKOUT, headers=AUTHORIZATION, wait_s=wait_s
        )
        while not wait([response], timeout=0.3).done:
            send_traffic()
    return response.result().status_code


def test_requests_without_access_key_do_not_trigger_handover(triad):
    """Without the access key, a request that waits at a standby must not depose the master.

    Such a request normally signals that a client cannot reach the master.
    """
    long_poll = partial(long_poll_standby, triad, headers={}, wait_s=OBSERVATION_S)
    assert long_poll("PUT", f"/v1/checkouts/{new_checkout_id()}", CHECKOUT).status_code == 401
    # Renewals need no key, so this one is held until it times out.
    assert long_poll("POST", "/v1/renewals", {"ids": [new_checkout_id()]}).status_code == 503
    assert triad.primary.status()["state"] == "master"


def test_checkouts_on_new_connections_prevent_handover(triad):
    """One client is stuck at a standby, but the others prove that the master is reachable."""
    checkout = partial(triad.primary.checkout, new_checkout_id(), headers=AUTHORIZATION)
    # No handover happens, so the stuck client's request times out with 503.
    assert strand_checkout(triad, wait_s=OBSERVATION_S, send_traffic=checkout) == 503
    assert triad.primary.status()["state"] == "master"


def test_monitoring_and_unauthorized_requests_do_not_prevent_handover(triad):
    """A master hands over if a client cannot reach it and no other client is using it.

    Status queries and requests without the access key must not count as such use.
    """
    primary, secondary, tertiary = triad.nodes

    def send_traffic():
        primary.status()
        primary.request("GET", "/v1/usage", headers=AUTHORIZATION)
        primary.checkout()  # Without the access key.

    # The checkout waits at the secondary, which grants it after taking over.
    assert strand_checkout(triad, wait_s=30, send_traffic=send_traffic) == 201

    # The health check, doctor, the web console and the logs all report the handover.
    assert primary.request("GET", "/healthz").status == 503
    warning = f"{primary.servername} stepped aside as master"
    assert_doctor_reports(triad, warning)
    wait_until(
        lambda: warning in ConsoleClient(tertiary).get_text(), "the console shows the warning"
    )
    assert warning in secondary.output
    assert "pc1 (127.0.0.1) cannot connect" in primary.output


def test_pooled_connection_prevents_neither_handover_nor_failback(triad):
    """A proxy's old connection does not prove that new clients can reach the master.

    So the primary must hand over when a client is stuck at a standby, despite the proxy's
    checkouts. It must then become master again, in a later term.
    """
    with connect(triad.primary, AUTHORIZATION) as proxy:
        checkout = partial(proxy.put, f"/v1/checkouts/{new_checkout_id()}", json=CHECKOUT)
        responses = [checkout()]
        first_term = responses[0].json()["term"]

        def send_traffic():
            # A new connection could bring the primary back before the secondary has taken over.
            if responses[-1].headers.get("Connection") != "close":
                responses.append(checkout())

        assert strand_checkout(triad, wait_s=30, send_traffic=send_traffic) == 201
        wait_until(lambda: checkout().is_success, "the primary serves again", TRIAD_TIMEOUT_S)
        assert checkout().json()["term"] > first_term
