"""Which relayed requests the master runs, and what it records about their clients."""

import asyncio
import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from palserver.model.problems import ApiResponse
from palserver.node.master import NOT_COMMITTED
from palserver.triad.election.relayed_clients import RelayRecord
from palserver.triad.messaging.failure_log import RelayFailureLog
from palserver.triad.messaging.messages import RelayedRequest, prove_access_key, split_batch
from palserver.triad.relay import executor
from palserver.triad.relay.executor import TOO_LARGE, RelayExecutor

ID = "00000000-0000-4000-8000-000000000001"
ADDRESS = "10.0.0.7"
BODY = {"feature": "F", "version": "1", "count": 1, "holder": {"user": "ann", "host": "pc"}}
CHECKOUT = RelayedRequest("1", "PUT", f"/v1/checkouts/{ID}", json.dumps(BODY), ADDRESS, call=1)
RENEWAL = RelayedRequest("2", "POST", "/v1/renewals", json.dumps({"ids": [ID]}), ADDRESS)
CHECKIN = RENEWAL._replace(id="3", path="/v1/returns")
USAGE = RelayedRequest("4", "GET", "/v1/usage", "", ADDRESS)

OK = ApiResponse(status=200, body={"ttl_s": 9})
DENIED = ApiResponse(status=409, body={})
ADMISSION_S = 0.1


class StubMaster:
    """Gives ``response`` to every request."""

    def __init__(self):
        self.response = OK
        self.held_ids = set()
        self.is_held = self.held_ids.__contains__
        self.waits_s = []

    def handle_request(self, _request, future, *, waited_s):
        """Record how long the request had waited, and respond."""
        self.waits_s.append(waited_s)
        future.set_result(self.response)


class StubNode:
    """The primary as master, with its store and a real executor."""

    def __init__(self, process):
        self.process = process
        self.master = StubMaster()
        self.guard = SimpleNamespace(access_keys=[])
        self.files = SimpleNamespace(tls=None)
        self.admission = SimpleNamespace(run_admitted=self._run_admitted, is_congested=False)
        self.plaintext_clients = Mock(spec=["add_relayed"])
        self.update_active_license_lines = Mock()
        self.deny_access = lambda _call, **body: ApiResponse(status=401, body=body)
        self.responses = []
        self.records = []
        self.store = SimpleNamespace(
            local=SimpleNamespace(can_relay=True, signing_license=""),
            cluster=SimpleNamespace(other_candidate=SimpleNamespace(server="secondary")),
            server_names={"secondary": "27000@lic2"},
            identify=lambda _request: "pc",
            relayed_clients=SimpleNamespace(record_relay=self.records.append),
            relay_channel=SimpleNamespace(send=self._send, failures=RelayFailureLog()),
        )
        self.executor = RelayExecutor(self, self.store)

    async def _run_admitted(self, _call, _address, handle):
        await asyncio.sleep(ADMISSION_S)
        return await handle()

    def _send(self, recipient, message):
        self.responses += [data | {"to": recipient} for data, _ in split_batch(message)]

    def relay(self, *messages, sender="secondary"):
        """Deliver requests at the same time, and return the statuses of their responses."""
        self.responses.clear()
        for message in messages:
            self.process.call(self.store.relay_channel.on_request, sender, message)
        self.process.advance(ADMISSION_S)
        return [response["status"] for response in self.responses]


@pytest.fixture
def node(process):
    return StubNode(process)


@pytest.mark.parametrize("message", [CHECKOUT, RENEWAL, CHECKIN, USAGE])
def test_response_is_returned_to_sender(node, message):
    node.relay(message._replace(waited_s=1.5), sender="tertiary")
    assert node.responses == [{"to": "tertiary", "id": message.id, "status": 200, "body": OK.body}]
    assert node.master.waits_s == [1.5]
    node.update_active_license_lines.assert_called()


@pytest.mark.parametrize("path", ["/v1/status", "/v1/unknown"])
def test_status_or_invalid_request_is_ignored(node, path, caplog):
    assert node.relay(USAGE._replace(path=path)) == []
    assert ("Cannot decode" in caplog.text) == (path == "/v1/unknown")


def test_request_is_ignored_when_relaying_is_disabled(node):
    node.store.local.can_relay = False
    assert node.relay(RENEWAL) == []


def test_request_is_ignored_before_term_begins(node):
    node.master = None
    node.guard.access_keys = [b"key"]
    assert node.relay(RENEWAL, CHECKOUT) == []


def test_copy_is_ignored_only_while_original_is_running(node):
    assert node.relay(RENEWAL, RENEWAL) == [200]
    assert node.relay(RENEWAL) == [200]


def test_requests_over_limit_are_ignored(node, monkeypatch, caplog):
    monkeypatch.setattr(executor, "MAX_RUNNING", 2)
    assert node.relay(CHECKOUT, RENEWAL, CHECKIN) == [200, 200]
    assert "2 are already running" in caplog.text


def test_error_in_handler_is_logged_once(node, caplog):
    node.master.handle_request = Mock(side_effect=KeyError)
    assert node.relay(RENEWAL, CHECKIN) == []
    assert [record.exc_info[0] for record in caplog.records] == [KeyError]


def test_request_is_not_run_if_term_ends_during_admission(process, node):
    previous = node.master
    process.world.after(ADMISSION_S / 2, lambda: setattr(node, "master", StubMaster()))
    assert node.relay(RENEWAL) == []
    assert previous.waits_s == node.master.waits_s == []


def test_response_is_withheld_if_term_ends_during_commit(node):
    def step_down(_request, future, **_):
        node.master = None
        future.set_result(OK)

    node.master.handle_request = step_down
    assert node.relay(RENEWAL) == []


def test_uncommitted_request_gets_no_response(node):
    node.master.response = NOT_COMMITTED
    assert node.relay(CHECKOUT) == []


def test_only_checkout_requires_same_license(node, caplog):
    node.store.local.signing_license = "new"
    assert node.relay(CHECKOUT) == []
    assert node.relay(RENEWAL, CHECKOUT._replace(signing_license="new")) == [200, 200]
    assert "license changed" in caplog.text


def test_oversized_response_is_replaced_with_error(node, monkeypatch):
    monkeypatch.setattr(executor, "MAX_BATCH_BYTES", 10)
    assert node.relay(USAGE) == [TOO_LARGE.status]


def test_only_checkouts_and_reports_need_access_key(node):
    node.guard.access_keys = [b"old", b"new"]
    assert node.relay(CHECKOUT, USAGE, RENEWAL, CHECKIN) == [401, 401, 200, 200]
    assert node.responses[0]["body"] == {"has_key": False}
    assert node.relay(CHECKOUT._replace(key_proof=prove_access_key(b"new", CHECKOUT.id))) == [200]


@pytest.mark.parametrize("key, message_id", [(b"wrong", CHECKOUT.id), (b"key", "another")])
def test_client_with_invalid_key_proof_is_denied_and_not_recorded(node, key, message_id):
    node.guard.access_keys = [b"key"]
    assert node.relay(CHECKOUT._replace(key_proof=prove_access_key(key, message_id))) == [401]
    assert node.responses[0]["body"] == {"has_key": True}
    assert node.records == []


@pytest.mark.parametrize(
    "first_call, second_call, held_ids, status",
    [
        pytest.param(1, 1, [], 409, id="copy"),
        pytest.param(1, 2, [], 200, id="new attempt"),
        pytest.param(0, 0, [], 200, id="unnumbered"),
        pytest.param(1, 1, [ID], 200, id="granted meanwhile"),
    ],
)
def test_denial_is_repeated_only_for_copy(node, first_call, second_call, held_ids, status):
    node.master.response = DENIED
    node.relay(CHECKOUT._replace(call=first_call))
    node.master.response = OK
    node.master.held_ids.update(held_ids)
    assert node.relay(CHECKOUT._replace(call=second_call)) == [status]


@pytest.mark.parametrize("held_ids, status", [([], 409), ([ID], 200)])
def test_direct_denial_is_repeated_unless_checkout_held_seats(process, node, held_ids, status):
    denial = process.loop.create_future()
    denial.set_result(DENIED)
    node.master.held_ids.update(held_ids)
    process.call(node.executor.record_direct_checkout, SimpleNamespace(id=ID), denial)
    node.master.held_ids.clear()
    assert node.relay(CHECKOUT) == [status]


def test_relayed_checkout_is_recorded_with_its_arrival_time(process, node):
    now = process.loop.time()
    node.relay(CHECKOUT._replace(lists_master=False))
    assert node.records == [
        RelayRecord(
            "pc", ID, "27000@lic2", now, lists_master=False, may_strand=True, is_overload=False
        )
    ]


def test_checkins_reports_and_unknown_clients_are_not_recorded(node):
    assert node.relay(CHECKIN, USAGE) == [200, 200]
    node.store.identify = lambda _request: ""
    assert node.relay(RENEWAL) == [200]
    assert node.records == []


def test_client_may_be_stranded_only_if_it_tried_master_and_reaches_successor(node):
    node.relay(RENEWAL)
    node.relay(RENEWAL._replace(is_cached=True))
    node.relay(RENEWAL, sender="tertiary")
    node.store.cluster.other_candidate = None
    node.relay(RENEWAL)
    assert [record.may_strand for record in node.records] == [True, False, False, False]


@pytest.mark.parametrize("status, is_congested", [(503, False), (200, True)])
def test_relay_to_busy_master_is_recorded_as_overload(node, status, is_congested):
    node.master.response = ApiResponse(status=status, body={})
    node.admission.is_congested = is_congested
    node.relay(RENEWAL)
    assert node.records[0].is_overload


@pytest.mark.parametrize(
    "server_tls, client_tls, is_reported",
    [(True, False, True), (True, True, False), (False, False, False)],
)
def test_plaintext_client_of_tls_server_is_reported(node, server_tls, client_tls, is_reported):
    node.files.tls = server_tls
    node.relay(RENEWAL._replace(uses_tls=client_tls))
    assert node.plaintext_clients.add_relayed.called == is_reported
