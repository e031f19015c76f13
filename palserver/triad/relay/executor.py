"""The master's side of a relay: handle a request as if its client had connected directly."""

from __future__ import annotations

import asyncio
import hmac
from functools import partial
from http import HTTPStatus

from palserver import clock
from palserver.background import record_client_request
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout, ClientCall, Renew, Status, Usage
from palserver.node.master import NOT_COMMITTED, MasterRequestProcessor, ResponseFuture
from palserver.node.node import LicenseServerNode
from palserver.triad.election.relayed_clients import RelayRecord, get_request_id
from palserver.triad.messaging.channel import MAX_BATCH_BYTES
from palserver.triad.messaging.messages import (
    RelayedRequest,
    RelayedResponse,
    encode_message,
    prove_access_key,
)
from palserver.triad.relay.denials import DIRECT, RecentDenials
from palserver.triad.relay.store_protocol import RelayStore
from palserver.triad.relay.throttle import MAX_IN_FLIGHT
from palserver.wire import codec

MAX_RUNNING = 8 * MAX_IN_FLIGHT
"""Requests can pile up on a slow master, because the standbys reuse the slots of late ones."""

TOO_LARGE = problem_response("too-large", "The response is too large to relay.")

_OVERLOADED = "Dropped a relayed request, because %d are already running. Check this server's load."
_INVALID = (
    "Cannot decode a relayed request: %r. Run the same palserver release on all three servers."
)
_OTHER_LICENSE = "Dropped a relayed checkout, because a license changed while it was being relayed."


class RelayExecutor:
    """Runs the requests that standbys relay to ``node``, and sends the responses back."""

    def __init__(self, node: LicenseServerNode, store: RelayStore) -> None:
        self._node = node
        self._store = store
        self._failures = store.relay_channel.failures
        self._running: dict[str, asyncio.Task[None]] = {}
        self._denials = RecentDenials()
        store.relay_channel.on_request = self._on_request

    def record_direct_checkout(self, request: Checkout, response: ResponseFuture) -> None:
        """Record the response to a checkout, of which a relayed copy may follow."""
        master = self._node.master
        if master and not master.is_held(request.id):
            self._denials.record(request.id, DIRECT, response, clock.elapsed_s())

    def _on_request(self, sender: str, message: RelayedRequest) -> None:
        master = self._node.master
        if not master or not self._store.local.can_relay or message.id in self._running:
            return
        if len(self._running) >= MAX_RUNNING:
            self._failures.warn(_OVERLOADED, MAX_RUNNING)
            return
        task = asyncio.create_task(self._execute(sender, message, master))
        self._running[message.id] = task
        task.add_done_callback(partial(self._on_done, message.id))

    def _on_done(self, message_id: str, task: asyncio.Task[None]) -> None:
        del self._running[message_id]
        if not task.cancelled():
            with self._failures.catch_errors("request"):
                task.result()

    async def _execute(
        self, sender: str, message: RelayedRequest, master: MasterRequestProcessor
    ) -> None:
        """Handle a request. Without a response, its long poll waits for a retry or a new master."""
        try:
            call = codec.decode_request(
                method=message.method,
                path=message.path,
                headers=(),
                body=message.body.encode("latin-1"),
                address=message.address,
            )
        except codec.Refused as error:
            self._failures.warn(_INVALID, str(error))
            return
        received_at = clock.elapsed_s()
        response = await self._node.admission.run_admitted(
            call, message.address, partial(self._handle, call, message, master)
        )
        if response is NOT_COMMITTED or self._node.master is not master:
            return
        encoded = _encode_response(message, response)
        if len(encoded) > MAX_BATCH_BYTES:
            encoded = _encode_response(message, TOO_LARGE)
        self._store.relay_channel.send(sender, encoded)
        if response.status != HTTPStatus.UNAUTHORIZED:
            self._record_client(sender, message, call, response, received_at)

    def _handle(
        self, call: ClientCall, message: RelayedRequest, master: MasterRequestProcessor
    ) -> ResponseFuture:
        """Pass on an admitted request, unless the term or license has changed while it waited."""
        node = self._node
        request = call.request
        future: ResponseFuture = asyncio.get_running_loop().create_future()
        record_client_request(future.get_loop())
        node.update_active_license_lines()
        is_other_license = message.signing_license != self._store.local.signing_license
        if node.master is not master or isinstance(request, Status):
            future.set_result(NOT_COMMITTED)
        elif isinstance(request, Checkout) and is_other_license:
            self._failures.warn(_OTHER_LICENSE)
            future.set_result(NOT_COMMITTED)
        elif isinstance(request, Checkout | Usage) and not self._is_authorized(message):
            future.set_result(node.deny_access(call, has_key=bool(message.key_proof)))
        elif isinstance(request, Checkout) and not master.is_held(request.id):
            now = clock.elapsed_s()
            if denial := self._denials.find(request.id, message.call, now):
                return denial
            master.handle_request(request, future, waited_s=message.waited_s)
            if message.call and not master.is_held(request.id):
                self._denials.record(request.id, message.call, future, now)
        else:
            master.handle_request(request, future, waited_s=message.waited_s)
        return future

    def _is_authorized(self, message: RelayedRequest) -> bool:
        key_hashes = self._node.guard.access_keys
        return not key_hashes or any(
            hmac.compare_digest(prove_access_key(key_hash, message.id), message.key_proof)
            for key_hash in key_hashes
        )

    def _record_client(
        self,
        sender: str,
        message: RelayedRequest,
        call: ClientCall,
        response: ApiResponse,
        received_at: float,
    ) -> None:
        """Record a relayed checkout or renewal, for the warnings and for stepping aside."""
        node = self._node
        store = self._store
        request = call.request
        if not isinstance(request, Checkout | Renew) or not (client := store.identify(request)):
            return
        if node.files.tls and not message.uses_tls:
            node.plaintext_clients.add_relayed(client, message.address)
        successor = store.cluster.other_candidate
        is_from_successor = successor is not None and successor.server == sender
        was_shed = response.status == HTTPStatus.SERVICE_UNAVAILABLE
        store.relayed_clients.record_relay(
            RelayRecord(
                client=client,
                request_id=get_request_id(request),
                standby=store.server_names.get(sender, sender),
                received_at=received_at,
                lists_master=message.lists_master,
                may_strand=is_from_successor and not message.is_cached,
                is_overload=was_shed or node.admission.is_congested,
            )
        )


def _encode_response(message: RelayedRequest, response: ApiResponse) -> bytes:
    return encode_message(RelayedResponse(message.id, response.status, dict(response.body)))
