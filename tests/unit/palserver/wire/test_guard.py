"""Host header checks and response signatures."""

import json
import sys

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from palclient.licenses.file.signing import new_key
from palserver.wire.codec import Refused, Reply
from palserver.wire.guard import RequestAuthorizer, ResponseSigner, make_sign_function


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


@pytest.mark.parametrize("content", [b"", b"an answer", bytes(range(256)) * 1_000], ids=len)
def test_libsodium_and_cryptography_produce_same_signature(content, monkeypatch):
    pytest.importorskip("nacl")
    key = Ed25519PrivateKey.generate()
    libsodium_sign = make_sign_function(key)
    monkeypatch.setitem(sys.modules, "nacl.bindings", None)
    assert libsodium_sign != make_sign_function(key) == key.sign
    assert libsodium_sign(content) == key.sign(content)
