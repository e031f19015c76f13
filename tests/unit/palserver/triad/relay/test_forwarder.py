"""Which requests a standby relays, and which responses it may sign for the master."""

import weakref
from dataclasses import replace
from types import SimpleNamespace

import pytest

from palserver.licensing.tracking.queue import QUEUED_PREFIX
from palserver.model.requests import Checkout, Renew, Return, Status, Usage
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.messaging.channel import BATCH_OVERHEAD_BYTES
from palserver.triad.messaging.failure_log import RelayFailureLog
from palserver.triad.messaging.messages import (
    RelayedRequest,
    RelayedResponse,
    decode_message,
    encode_message,
    prove_access_key,
    split_batch,
)
from palserver.triad.relay.forwarder import (
    LATE_AFTER_S,
    THROTTLE_RETRY_S,
    RequestForwarder,
    may_sign_for,
)
from palserver.triad.relay.throttle import ADDRESS_SHARE, BURST_S, MAX_BYTES_PER_S
from palserver.wire.guard import read_access_key_hash
from palserver.wire.relay import RawRequest, RelayHeader

CHECKOUT = Checkout(id="1", feature="F", version="1", count=1, holder={})
RENEWAL = Renew(ids=("1",))
NONCE = [(b"nonce", b"1")]


def make_server(signing_license="", *publisher_keys):
    return PublishedServerInfo(
        server="",
        name="",
        servers=[],
        alphabetical=[],
        signing_license=signing_license,
        publisher_keys=list(publisher_keys),
    )


GENUINE = make_server("genuine", "publisher")


@pytest.mark.parametrize(
    "standby, master, relays_checkout, signs_renewal",
    [
        pytest.param(GENUINE, GENUINE, True, True, id="same license"),
        pytest.param(make_server(), make_server(), True, True, id="unsigned site"),
        pytest.param(GENUINE, make_server("renewed", "publisher"), False, True, id="new license"),
        pytest.param(GENUINE, make_server("edited"), False, False, id="signatures removed"),
        pytest.param(GENUINE, make_server("edited", "own"), False, False, id="signed again"),
        pytest.param(GENUINE, make_server(), False, False, id="master without key"),
    ],
)
def test_standby_signs_only_what_master_could(standby, master, relays_checkout, signs_renewal):
    # A borrowed seat is signed even without a nonce.
    assert may_sign_for(standby, master, CHECKOUT, []) == relays_checkout
    assert may_sign_for(standby, master, RENEWAL, NONCE) == signs_renewal
    assert may_sign_for(standby, master, RENEWAL, [])


def test_standby_without_key_relays_all_but_checkouts_and_status():
    requests = [RENEWAL, Return(ids=("1",)), Usage(), CHECKOUT, Status()]
    relayed = [item for item in requests if may_sign_for(make_server(), GENUINE, item, NONCE)]
    assert relayed == requests[:3]


TERM = 5
RESEND_S = 2
FAILOVER_S = 5
SERVERS = ["primary", "secondary", "tertiary"]
RAW = RawRequest("PUT", "/path", [], b"\xc3\xb6", "10.0.0.7", uses_tls=True)
OFFER = {"relays_to": {"node": "27000@lic1", "role": "primary"}}


class StubStandby:
    """The tertiary's store, with a real forwarder. The primary is master."""

    lease_ttl_s = 2 * RESEND_S

    def __init__(self, process):
        self.process = process
        self.local = replace(GENUINE, server="tertiary", servers=SERVERS, can_relay=True)
        self.primary = replace(self.local, server="primary", name="27000@lic1")
        self.master = "primary"
        self.is_master = lambda: self.master == self.local.server
        self.term = TERM
        self.view = lambda: SimpleNamespace(
            master=self.master, term=self.term, failover_s=FAILOVER_S
        )
        self.etcd_health = SimpleNamespace(is_full=False)
        self.holds_any = lambda ids: not {"held", QUEUED_PREFIX + "queued"}.isdisjoint(ids)
        self.sent = []
        self.relay_channel = SimpleNamespace(send=self._send, failures=RelayFailureLog())
        self.forwarder = RequestForwarder(self)

    @property
    def cluster(self):
        """The cluster state."""
        peers = {"primary": self.primary}
        return ClusterState(local=self.local, other_servers=peers, master=self.master)

    def _send(self, recipient, message):
        assert recipient == self.master
        self.sent += [decode_message(RelayedRequest, data) for data, _ in split_batch(message)]

    def add(self, request=CHECKOUT, raw=RAW, *, delay_s=0, lists_master=True):
        """Ask for a relay, and return the future of the long poll."""
        future = self.process.loop.create_future()
        header = RelayHeader(TERM, delay_s, is_cached=True, call=7)
        self.process.call(
            lambda: self.forwarder.add(request, raw, header, future, lists_master=lists_master)
        )
        self.process.advance()
        return future

    def run(self, seconds):
        """Advance the clock, with periodic maintenance."""
        for _ in range(seconds):
            self.process.call(self.forwarder.tick, self.process.loop.time())
            self.process.advance(1)

    def respond(self, status=200, size_bytes=0, **body):
        """Deliver the master's response to the last request."""
        response = RelayedResponse(self.sent[-1].id, status, body)
        self.process.call(self.relay_channel.on_response, response, size_bytes)


@pytest.fixture
def standby(process):
    return StubStandby(process)


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"master": "tertiary"}, id="is master"),
        pytest.param({"master": "retired"}, id="master is no peer"),
        pytest.param({"view": lambda: SimpleNamespace(master="", term=TERM)}, id="no quorum"),
        pytest.param({"view": lambda: SimpleNamespace(master="primary", term=9)}, id="new term"),
        pytest.param({"etcd_health": SimpleNamespace(is_full=True)}, id="etcd full"),
    ],
)
def test_request_without_usable_master_is_stranded_instead_of_relayed(process, standby, changes):
    vars(standby).update(changes)
    future = standby.add()
    assert standby.sent == []
    assert standby.forwarder.build_offer(CHECKOUT, [], TERM) == {}
    assert standby.forwarder.may_be_stranded(future, process.loop.time())


@pytest.mark.parametrize("server", ["local", "primary"])
@pytest.mark.parametrize("changes", [{"can_relay": False}, {"signing_license": "other"}])
def test_relay_is_offered_only_if_both_servers_allow_it(standby, server, changes):
    assert standby.forwarder.build_offer(CHECKOUT, [], TERM) == OFFER
    setattr(standby, server, replace(getattr(standby, server), **changes))
    assert standby.forwarder.build_offer(CHECKOUT, [], TERM) == {}


def test_checkout_is_sent_after_delay_with_wait_rounded_down(process, standby):
    standby.add(delay_s=1.58, lists_master=False)
    process.advance(1.58)
    (message,) = standby.sent
    assert message == RelayedRequest(
        message.id,
        "PUT",
        "/path",
        "\xc3\xb6",
        RAW.address,
        waited_s=1.5,
        uses_tls=True,
        lists_master=False,
        is_cached=True,
        call=7,
        signing_license="genuine",
    )


def test_messages_carry_only_fields_that_master_checks(standby):
    raw = RAW._replace(headers=[(b"authorization", b"Bearer key")])
    for request in CHECKOUT, RENEWAL, Usage():
        standby.add(request, raw)
    checkout, renewal, usage = standby.sent
    for message in checkout, usage:
        assert message.key_proof == prove_access_key(read_access_key_hash(raw.headers), message.id)
    assert (renewal.key_proof, renewal.signing_license, renewal.call) == ("", "", 0)


def test_response_ends_relay_and_omits_identity_of_master(process, standby):
    future = standby.add()
    standby.respond(201, ttl_s=9, node="x", role="x", cluster="x", license="x", term=99)
    assert future.result().status == 201
    assert future.result().body == {"ttl_s": 9, "relayed": True, "term": TERM, **OFFER}
    assert standby.forwarder.throttle.total.in_flight == 0
    assert standby.forwarder.relays == {}
    process.advance(2 * RESEND_S)
    assert len(standby.sent) == standby.forwarder.relayed_count == 1


@pytest.mark.parametrize(
    "resends, status, may_have_acted", [(0, 409, None), (1, 200, None), (1, 400, True)]
)
def test_denial_after_resend_may_have_acted(process, standby, resends, status, may_have_acted):
    future = standby.add()
    process.advance((resends + 0.9) * RESEND_S)
    assert len(standby.sent) == 1 + resends
    assert standby.forwarder.throttle.total.in_flight == 1
    standby.respond(status)
    assert future.result().body.get("may_have_acted") == may_have_acted


@pytest.mark.parametrize("servers", [["primary"], ["primary", "local"]])
@pytest.mark.parametrize("relayed, is_passed_on", [(CHECKOUT, False), (RENEWAL, True)])
@pytest.mark.parametrize("digest", ["amended", "renewed"])
def test_grant_is_withheld_if_license_changed_in_transit(
    standby, servers, relayed, is_passed_on, digest
):
    future = standby.add(relayed)
    for server in servers:
        setattr(standby, server, replace(getattr(standby, server), signing_license=digest))
    standby.respond()
    assert future.done() == is_passed_on


def test_request_is_sent_again_after_withheld_response(process, standby):
    standby.add()
    standby.etcd_health.is_full = True
    standby.respond()
    standby.etcd_health.is_full = False
    process.advance(RESEND_S)
    assert len(standby.sent) == 2
    assert standby.forwarder.throttle.total.in_flight == 1


@pytest.mark.parametrize("lists_master", [True, False])
def test_client_that_lists_master_is_stranded_once_relay_is_late(process, standby, lists_master):
    late_at = process.loop.time() + 3 + LATE_AFTER_S
    future = standby.add(delay_s=3, lists_master=lists_master)
    assert not standby.forwarder.may_be_stranded(future, late_at - 0.1)
    assert standby.forwarder.may_be_stranded(future, late_at) == lists_master


def test_long_poll_without_relay_may_be_stranded(process, standby):
    assert standby.forwarder.may_be_stranded(process.loop.create_future(), now=0)


@pytest.mark.parametrize(
    "relayed, is_sent",
    [
        (Renew(ids=("unknown", "held")), True),
        (Return(ids=("held",)), True),
        (replace(CHECKOUT, id="held"), True),
        (replace(CHECKOUT, id="queued"), True),
        (CHECKOUT, False),
        (RENEWAL, False),
        (Usage(), False),
    ],
)
def test_only_requests_for_held_seats_overtake_report(standby, relayed, is_sent):
    standby.add(Usage())
    standby.add(relayed)
    assert len(standby.sent) == 1 + is_sent
    standby.respond()
    assert len(standby.sent) == 2


@pytest.mark.parametrize("has_response", [True, False])
def test_disconnected_client_keeps_slot_until_response_or_timeout(process, standby, has_response):
    process.call(standby.add().cancel)
    assert standby.forwarder.throttle.total.in_flight == 1
    if has_response:
        standby.respond()
    else:
        process.advance(RESEND_S)
    assert standby.forwarder.throttle.total.in_flight == 0
    assert len(standby.sent) == 1
    assert standby.forwarder.relayed_count == 0


def test_throttled_request_of_disconnected_client_is_discarded(process, standby):
    standby.add(Usage())
    process.call(standby.add().cancel)
    assert not standby.forwarder.throttle.has_waiting


def test_large_response_delays_next_request_of_its_address(process, standby):
    standby.add()
    standby.respond(size_bytes=MAX_BYTES_PER_S * ADDRESS_SHARE * BURST_S)
    standby.add()
    process.advance(2 * THROTTLE_RETRY_S)
    assert len(standby.sent) == 1
    process.advance(BURST_S)
    assert len(standby.sent) == 2


def test_requests_batches_and_repeated_responses_count_toward_total_rate(process, standby):
    started_at = process.loop.time()
    total = standby.forwarder.throttle.total
    total.charge(started_at, MAX_BYTES_PER_S / 10)  # Keeps the bucket from refilling meanwhile.
    full_at = total.full_at
    standby.add()
    standby.respond(size_bytes=1000)
    standby.respond(size_bytes=1000)
    process.call(standby.relay_channel.on_batch)
    standby.master = "tertiary"  # A master's batches are not limited.
    process.call(standby.relay_channel.on_batch)
    size_bytes = len(encode_message(standby.sent[0])) + 2000 + BATCH_OVERHEAD_BYTES
    assert (total.full_at - full_at) * MAX_BYTES_PER_S == pytest.approx(size_bytes)


@pytest.mark.parametrize("is_sent", [True, False])
def test_finished_relay_is_freed_immediately(process, standby, is_sent):
    future = standby.add(delay_s=0 if is_sent else 10)
    relay = weakref.ref(standby.forwarder.relays[future])
    process.call(standby.respond if is_sent else future.cancel)
    assert relay() is None


# --- logging ---


def test_each_cause_of_refusal_is_logged_once_a_minute(standby, caplog):
    standby.primary = replace(standby.primary, signing_license="other")
    standby.process.call(standby.forwarder.build_offer, Status(), [], TERM)
    assert caplog.messages == []
    standby.add()
    standby.etcd_health.is_full = True
    standby.run(59)
    other_license, etcd_full = caplog.messages
    assert "same license" in other_license
    assert "etcd is full" in etcd_full
    standby.run(6)
    assert caplog.messages[2:] == [etcd_full]


@pytest.mark.parametrize("server, keyword", [("local", "this server"), ("primary", "27000@lic1")])
def test_disabled_relaying_is_logged_once_per_change(standby, caplog, server, keyword):
    caplog.set_level("INFO", "palserver")
    for can_relay in True, False, True:
        setattr(standby, server, replace(getattr(standby, server), can_relay=can_relay))
        for standby.master in "primary", "", "primary":
            standby.run(61)
    assert [record.levelname for record in caplog.records] == ["INFO", "INFO"]
    assert keyword in caplog.messages[0]
    assert "on again" in caplog.messages[1]


@pytest.mark.parametrize("after_s", [1, RESEND_S + FAILOVER_S])
@pytest.mark.parametrize("changes", [{}, {"master": ""}, {"term": TERM + 1}])
def test_missing_response_is_logged_unless_master_has_failed(standby, caplog, changes, after_s):
    standby.add()
    standby.run(after_s)
    vars(standby).update(changes)
    standby.run(30)
    assert caplog.text.count("did not respond") == (not changes)


@pytest.mark.parametrize(
    "waited_s, is_cancelled, is_logged", [(0.5, True, False), (1.5, True, True), (0.5, False, True)]
)
def test_unfinished_relay_is_logged_unless_client_left_early(
    process, standby, caplog, *, waited_s, is_cancelled, is_logged
):
    standby.run(1)
    futures = standby.add(Usage()), standby.add()
    process.advance(waited_s)
    for future in futures:
        process.call(future.cancel if is_cancelled else future.set_result, None)
    standby.respond()
    standby.run(30)
    assert ("did not respond" in caplog.text) == is_logged
    assert ("limits on relaying" in caplog.text) == is_logged


def test_response_that_overtakes_throttled_resend_is_not_logged_as_throttled(standby, caplog):
    future = standby.add()
    standby.forwarder.throttle.total.charge(standby.process.loop.time(), 10 * MAX_BYTES_PER_S)
    standby.run(RESEND_S + 1)
    standby.respond()
    standby.run(30)
    assert future.done()
    assert "limits on relaying" not in caplog.text


def test_successful_relay_is_not_logged(standby, caplog):
    standby.add()
    standby.run(1)
    standby.respond()
    standby.run(30)
    assert caplog.messages == []
