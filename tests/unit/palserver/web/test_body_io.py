"""The size limit for request bodies, and incomplete bodies."""

import pytest

from palserver.wire.codec import MAX_REQUEST_BYTES
from tests.support.simulated.web_server import encode_renewal


@pytest.mark.parametrize("size, status", [(MAX_REQUEST_BYTES, 200), (MAX_REQUEST_BYTES + 1, 413)])
def test_chunked_body_is_joined_up_to_size_limit(web, size, status):
    body = b'{"ids": []'.ljust(size - 1) + b"}"
    client = web.connect().send(
        b"POST /v1/renewals HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n"
    )
    for chunk in (body[:5], body[5:], b""):
        client.send(b"%x\r\n%b\r\n" % (len(chunk), chunk))
    assert client.read_response().status == status


def test_oversized_content_length_is_rejected_before_body_arrives(web):
    assert web.connect().request(encode_renewal(content_length=MAX_REQUEST_BYTES + 1)).status == 413


def test_request_is_dropped_if_client_disconnects_before_end_of_body(web):
    web.connect().send(encode_renewal(content_length=1000)).close()
    assert not web.node.calls
    assert not web.server.state.tasks
