"""The names under which a browser may reach a server, and what a server always signs."""

import json

import pytest

from palclient.licenses.file.signing import new_key
from palserver.wire.codec import Refused, Reply
from palserver.wire.guard import RequestAuthorizer, ResponseSigner


def test_a_name_of_the_server_may_lack_its_domain_but_not_have_another():
    guard = RequestAuthorizer(names={"lic1.campus.example"})
    for host in (b"lic1.campus.example:27000", b"LIC1:27000"):
        guard.check_host_and_origin([(b"host", host)])
    for host in (b"lic1.evil.example:27000", b"campus.example", b"lic2"):
        with pytest.raises(Refused, match="is not this license server"):
            guard.check_host_and_origin([(b"host", host)])


@pytest.mark.parametrize("status", [200, 201])
def test_a_loan_is_signed_and_has_the_license_even_if_the_client_did_not_ask(status):
    """The borrower keeps the answer, and checks it where no server answers."""
    signer = ResponseSigner(key=new_key().private, license_text="FEATURE F")
    reply = Reply(status=status, headers=(), body=b'{"id":"1"}')
    signed = signer.sign(("PUT", "/v1/borrows/1", b"{}"), [], reply)
    assert b"palclient-signature" in dict(signed.headers)
    assert json.loads(signed.body) == {"id": "1", "license": "FEATURE F"}
