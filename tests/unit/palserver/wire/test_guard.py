"""Host header checks and response signatures."""

import json

import pytest

from palclient.licenses.file.signing import new_key
from palserver.wire.codec import Refused, Reply
from palserver.wire.guard import RequestAuthorizer, ResponseSigner


def test_host_header_may_omit_domain_but_not_name_another():
    guard = RequestAuthorizer(names={"lic1.campus.example"})
    for host in (b"lic1.campus.example:27000", b"LIC1:27000"):
        guard.check_host_and_origin([(b"host", host)])
    for host in (b"lic1.evil.example:27000", b"campus.example", b"lic2"):
        with pytest.raises(Refused, match="is not this license server"):
            guard.check_host_and_origin([(b"host", host)])


@pytest.mark.parametrize("status", [200, 201])
def test_borrow_response_is_always_signed_and_includes_license(status):
    """The borrower stores the response and verifies it offline."""
    signer = ResponseSigner(key=new_key().private, license_text="FEATURE F")
    reply = Reply(status=status, headers=(), body=b'{"id":"1"}')
    signed = signer.sign(("PUT", "/v1/borrows/1", b"{}"), [], reply)
    assert b"palclient-signature" in dict(signed.headers)
    assert json.loads(signed.body) == {"id": "1", "license": "FEATURE F"}
