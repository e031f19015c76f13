"""The format of relayed messages, which other releases read."""

import pytest

from palserver.triad.messaging.messages import (
    BatchHeader,
    RelayedRequest,
    RelayedResponse,
    decode_message,
    encode_message,
    prove_access_key,
    split_batch,
)
from tests.support.releases import RELAY_RELEASES, read_relay_batches, with_stored_files


def test_default_fields_are_omitted_and_unknown_ones_ignored():
    required = {"id": "1", "method": "GET", "path": "/v1/usage", "body": "", "address": "::1"}
    request = RelayedRequest(
        **required, waited_s=0, uses_tls=False, lists_master=True, is_cached=False, call=0
    )
    ((data, _),) = split_batch(encode_message(request))
    assert data == required
    assert decode_message(RelayedRequest, data | {"added_later": 1}) == request


def test_access_key_proof_is_stable_across_releases():
    assert prove_access_key(b"key", "1") == "6da91fb91517be1f5cdcf3af91d7d40c"


@pytest.fixture(params=with_stored_files(RELAY_RELEASES))
def released_batches(request):
    return read_relay_batches(request.param)


def test_released_batches_are_readable(released_batches):
    for batch in released_batches:
        assert [data for data, _ in split_batch(bytes.fromhex(batch["hex"]))] == batch["messages"]


def test_messages_are_written_with_released_fields_and_dictionary(released_batches):
    """The compressed bytes vary between zlib builds, but not the dictionary's checksum."""
    checksum = slice(2, 6)  # DICTID in RFC 1950
    for batch in released_batches:
        header, *messages = batch["messages"]
        kind = RelayedRequest if "method" in messages[0] else RelayedResponse
        decoded = [decode_message(kind, data) for data in messages]
        value = b"".join(map(encode_message, [decode_message(BatchHeader, header), *decoded]))
        assert [data for data, _ in split_batch(value)] == batch["messages"]
        assert value[checksum] == bytes.fromhex(batch["hex"])[checksum]
