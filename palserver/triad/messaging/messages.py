"""The messages that a standby and the master exchange. No I/O.

The field names are JSON keys that other releases read, and must not change. Each message is
compressed separately, so that its size in etcd can be charged to one client.
"""

from __future__ import annotations

import hmac
import json
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple, TypeVar

from palserver.model.json_fields import to_json

_DICTIONARY = (
    rb'","status":200,"body":{"results":{"":{"ttl_s":120.0}},"waited_s":0.0}}{"id":"'
    rb'","method":"POST","path":"/v1/renewals","body":"{\"ids\":[\"\"]}","address":"'
    rb'","uses_tls":true,"lists_master":false}'
)
"""The fixed text of a renewal, which is too short to compress alone. It is part of the format."""


class BatchHeader(NamedTuple):
    """The first message of each value in etcd.

    Attributes:
        token: The election token of the term in which the batch is valid.
        seq: Increases with each batch that a process sends.
        revision: The etcd revision of the sender's last poll, from which the age is derived.
    """

    token: str
    seq: int
    revision: int


class RelayedRequest(NamedTuple):
    """A client's HTTP request.

    Attributes:
        body: The bytes of the body, decoded as Latin-1.
        waited_s: How long the standby had held the request.
        lists_master: False if the client lists only one server, and so must not cause a handover.
        is_cached: Whether the client went straight to a relay that it remembers.
        call: For a checkout, the client's number for all copies of this attempt, or 0.
        key_proof: See `prove_access_key`. Empty if the request has no access key, or needs none.
        signing_license: For a checkout, the digest of the license with which the standby signs.
    """

    id: str
    method: str
    path: str
    body: str
    address: str
    waited_s: float = 0.0
    uses_tls: bool = False
    lists_master: bool = True
    is_cached: bool = False
    call: int = 0
    key_proof: str = ""
    signing_license: str = ""


class RelayedResponse(NamedTuple):
    """The master's response to the request with this ``id``, without the common fields."""

    id: str
    status: int
    body: dict[str, Any]


Message = TypeVar("Message", BatchHeader, RelayedRequest, RelayedResponse)


def encode_message(message: Message) -> bytes:
    """Serialize a message, omitting the fields that have their default value."""
    defaults = message._field_defaults
    data = {name: value for name, value in message._asdict().items() if value != defaults.get(name)}
    compressor = zlib.compressobj(zdict=_DICTIONARY)
    return compressor.compress(to_json(data).encode("ascii")) + compressor.flush()


def split_batch(value: bytes) -> Iterator[tuple[Any, int]]:
    """Yield the JSON and compressed size of each message. Raises ValueError or zlib.error."""
    while value:
        decompressor = zlib.decompressobj(zdict=_DICTIONARY)
        data = json.loads(decompressor.decompress(value))
        yield data, len(value) - len(decompressor.unused_data)
        value = decompressor.unused_data


def decode_message(kind: type[Message], data: Any) -> Message:
    """Build a message from its JSON, ignoring unknown fields. Raises TypeError."""
    return kind(**{name: data[name] for name in kind._fields if name in data})


def prove_access_key(key_hash: bytes, message_id: str) -> str:
    """Return proof that a message's client knew an access key, without revealing the key."""
    return hmac.digest(key_hash, message_id.encode(), "sha256")[:16].hex()
