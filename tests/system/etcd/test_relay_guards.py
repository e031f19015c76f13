"""Access keys, rules, signatures, limits and switches apply to relayed requests."""

import json
import re
import secrets
import threading
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from hashlib import sha256

import pytest

from palclient import TriadUnavailable
from palserver.triad.messaging.messages import split_batch
from palserver.triad.relay import throttle
from tests.support.etcd.relay_triad import (
    ACCESS_KEY,
    RelayRequester,
    read_etcd_writes,
    replace_text,
)
from tests.support.processes.children import wait_until
from tests.support.processes.server_tls import wait_for_renewal
from tests.support.systems import needs_linux

pytestmark = needs_linux("several loopback addresses")

OTHER_KEY = "other-0123456789abcdef"


@pytest.fixture
def triad(relay_triad):
    return relay_triad


def assert_checkout_is_not_relayed(triad, standby, **fields):
    user = secrets.token_hex(8)
    response = RelayRequester(standby, wait_s=1).checkout(feature="SPARE", user=user, **fields)
    assert response.status == 503
    assert user not in str(triad.usage())


# --- Access keys and rules ---


@pytest.mark.parametrize("role", ["primary", "tertiary"])
def test_key_that_only_one_server_accepts_is_rejected(triad, role):
    (getattr(triad, role).directory / "keys").write_text(f"{ACCESS_KEY}\n{OTHER_KEY}\n")
    triad.reread()
    requester = RelayRequester(triad.tertiary, key=OTHER_KEY)
    assert requester.checkout(feature="SPARE").status == 401
    assert requester.checkout(for_s=3600).status == 401
    assert requester.request("GET", "/v1/usage").status == 401
    assert RelayRequester(triad.tertiary).checkout(feature="SPARE").status == 201


def test_access_key_is_not_stored_in_etcd(triad):
    checkout_id = RelayRequester(triad.tertiary).checkout(feature="SPARE").body["id"]
    stored = b"".join(
        json.dumps([*split_batch(value)]).encode() if "/relay/" in key else value
        for key, value in read_etcd_writes(triad.etcd)
    )
    assert f"/v1/checkouts/{checkout_id}".encode() in stored
    for secret in (ACCESS_KEY.encode(), sha256(ACCESS_KEY.encode()).digest()):
        for encoded in (secret, secret.hex().encode(), b64encode(secret)):
            assert stored.count(encoded[:16]) == 0


def test_address_rules_of_master_apply_to_address_of_client(triad):
    (triad.primary.directory / "rules.opt").write_text("INCLUDE SPARE INTERNET 127.0.0.8\n")
    triad.reread()
    included = RelayRequester(triad.tertiary, address="127.0.0.8")
    other = RelayRequester(triad.tertiary, address="127.0.0.9")
    assert included.checkout(feature="SPARE").status == 201
    assert other.checkout(feature="SPARE").status == 403
    assert other.checkout(feature="SPARE", headers={"X-Forwarded-For": "127.0.0.8"}).status == 403


# --- Signatures ---


def replace_signatures_with_borrow(node):
    text = node.license_file.read_text().replace("\\\n", " ").replace("BORROW=24", "")
    node.license_file.write_text(re.sub(r'SIGN=("[^"]*"|\S+)', "BORROW=8760", text))


def remove_server_key(node):
    (node.directory / "server.pem").unlink()


@pytest.mark.parametrize(
    "edit, borrow_status", [(replace_signatures_with_borrow, 201), (remove_server_key, 403)]
)
def test_standby_does_not_sign_for_unverifiable_master(triad, edit, borrow_status):
    edit(triad.primary)
    triad.restart_primary()
    # The master itself serves clients that do not verify signatures.
    direct = RelayRequester(triad.primary)
    assert direct.checkout(feature="SPARE", for_s=3600).status == borrow_status
    renewal = {"ids": [direct.checkout(feature="SPARE").body["id"]]}

    assert_checkout_is_not_relayed(triad, triad.tertiary)
    assert_checkout_is_not_relayed(triad, triad.tertiary, for_s=3600)
    response = RelayRequester(triad.tertiary, wait_s=1).request("POST", "/v1/renewals", renewal)
    assert response.status == 503


@pytest.mark.parametrize("first_role", ["primary", "tertiary"])
def test_renewals_are_relayed_while_new_license_is_rolled_out(triad, first_role):
    with triad.make_client(triad.tertiary.host) as client, client.checkout("F") as lease:
        triad.write_license(seats=2, to=[getattr(triad, first_role)])
        triad.reread()
        assert_checkout_is_not_relayed(triad, triad.tertiary)
        wait_for_renewal(client)

        triad.write_license(seats=2)
        triad.reread()
        with client.checkout("F"):
            assert triad.pool()["in_use"] == 2
        assert lease.valid


# --- Floods ---


@contextmanager
def flood(send_request, connections=150):
    """Repeat a request on many connections until the block ends. Yield the statuses so far."""
    stopped = threading.Event()
    statuses = []

    def repeat():
        while not stopped.is_set():
            statuses.append(send_request().status)

    with ThreadPoolExecutor(connections) as pool:
        try:
            senders = [pool.submit(repeat) for _ in range(connections)]
            yield statuses
        finally:
            stopped.set()
    for sender in senders:
        sender.result()


def measure_relays(etcd, address):
    """Return the bytes that were relayed for an address, and its peak of requests in flight."""
    in_flight = set()
    total_bytes = 0
    peak = 0
    for key, value in read_etcd_writes(etcd):
        for message, size_bytes in split_batch(value) if "/relay/" in key else ():
            if message.get("address") == address:
                in_flight.add(message["id"])
                total_bytes += size_bytes
            elif message.get("id") in in_flight:
                in_flight.remove(message["id"])
                total_bytes += size_bytes
        peak = max(peak, len(in_flight))
    return total_bytes, peak


def test_flood_stays_within_caps_and_starves_nobody(triad):
    address = "127.0.0.10"
    flooder = RelayRequester(triad.tertiary, address=address)
    other = RelayRequester(triad.tertiary)
    started_at = time.monotonic()
    held_id = flooder.checkout(feature="SPARE").body["id"]

    # The random padding cannot be compressed.
    with flood(lambda: flooder.checkout(count=2, padding=secrets.token_hex(500))) as statuses:
        wait_until(lambda: len(statuses) > 150, "the flood has used up its burst")
        initial_count = len(statuses)
        for _ in range(5):
            assert other.checkout(feature="SPARE").status == 201
            assert flooder.renews(held_id)
        # In a shared queue, each of these requests would have waited for over 100 others.
        assert len(statuses) - initial_count < 500

    # Responses are charged on arrival, so those in flight can exceed the burst.
    allowed_s = time.monotonic() - started_at + 2 * throttle.BURST_S
    total_bytes, peak = measure_relays(triad.etcd, address)
    assert 0 < total_bytes < throttle.MAX_BYTES_PER_S * throttle.ADDRESS_SHARE * allowed_s
    assert peak <= throttle.MAX_IN_FLIGHT * throttle.ADDRESS_SHARE


def test_relay_does_not_evade_rate_limit_of_master(triad):
    direct = RelayRequester(triad.primary, address="127.0.0.11")
    relayed = RelayRequester(triad.tertiary, address="127.0.0.11")
    other = RelayRequester(triad.tertiary)
    # Short reports are so cheap that this flood might stay within its share of the master's time.
    checkout_ids = [direct.checkout(feature="SPARE").body["id"] for _ in range(400)]

    def is_shed():
        # The master only enforces its limits while another address checks out seats.
        other.checkout(count=2)
        response = relayed.request("GET", "/v1/usage")
        return response.problem == "overloaded" and response.body.get("relayed")

    with flood(lambda: direct.request("GET", "/v1/usage")):
        wait_until(is_shed, "the master sheds a relayed request")
        assert other.request("GET", "/v1/usage").status == 200
    direct.request("POST", "/v1/returns", {"ids": checkout_ids})


# --- Switches ---


def test_no_relay_setting_disables_only_that_standby(triad):
    replace_text(triad.tertiary.ini, "no-relay = no", "no-relay = yes")
    triad.reread()
    assert_checkout_is_not_relayed(triad, triad.tertiary)
    assert RelayRequester(triad.secondary).checkout(feature="SPARE").status == 201


def test_no_relay_flag_on_master_disables_both_standbys(triad):
    triad.restart_primary("--no-relay")
    assert_checkout_is_not_relayed(triad, triad.secondary)
    with triad.make_client(triad.tertiary.host) as client, pytest.raises(TriadUnavailable):
        client.checkout("F", timeout=1)


def test_master_steps_aside_for_unrelayed_client_only_once_allowed(triad):
    replace_text(triad.primary.ini, "no-relay = no", "no-relay = yes")
    triad.reread()
    client = triad.make_client(triad.closed_hosts[0], *triad.hosts[1:])
    with ThreadPoolExecutor() as pool, client:
        checkout = pool.submit(client.checkout, "SPARE")
        wait_until(lambda: "because no-step-aside is set" in triad.primary.output, "the log entry")
        assert not checkout.done()

        replace_text(triad.primary.ini, "no-step-aside = yes", "no-step-aside = no")
        triad.reread()
        assert checkout.result().master.host == triad.secondary.host
    triad.primary.stop()  # A restart ends the failback delay.
