"""Response signing after the server's license has changed."""

import json
from hashlib import sha256

from palclient.licenses.file.signing import new_key
from palserver.wire.codec import Reply
from palserver.wire.guard import ResponseSigner


def test_signed_response_includes_license_if_client_has_cached_older_one():
    signer = ResponseSigner(key=new_key().private, license_text="new license")
    headers = [(b"nonce", b"1"), (b"known-license", sha256(b"old license").hexdigest().encode())]
    response = Reply(status=200, headers=(), body=b'{"term":1}')

    signed = signer.sign(("GET", "/v1/status", b""), headers, response)

    assert json.loads(signed.body) == {"term": 1, "license": "new license"}
