"""etcd's TLS certificates, derived from the server keys in the license."""

import ssl
from contextlib import suppress
from hashlib import sha256

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from palserver.config.files.tls import load_chain_from_memory
from palserver.triad.etcd.key_certificates import derive_member_credentials


def mutual_tls_handshake(client, server):
    """Run an in-memory handshake with host lic2, and return the client certificate's names.

    Raises SSLError if either side rejects the other's credentials.
    """
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client_context = make_strict_context(ssl.PROTOCOL_TLS_CLIENT, client)
    server_context = make_strict_context(ssl.PROTOCOL_TLS_SERVER, server)
    client_end = client_context.wrap_bio(to_client, to_server, server_hostname="lic2")
    server_end = server_context.wrap_bio(to_server, to_client, server_side=True)
    for end in [client_end, server_end] * 3:  # Three round trips are enough.
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return server_end.getpeercert()["subjectAltName"]


def make_strict_context(protocol, credentials):
    context = ssl.SSLContext(protocol)
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_verify_locations(cadata=credentials.trust_anchors.decode())
    load_chain_from_memory(context, credentials.chain, credentials.key, "the test certificate")
    return context


def public_keys_of(*private_keys):
    return [key.public_key().public_bytes_raw().hex() for key in private_keys]


def test_member_trusts_only_keys_in_its_license():
    client_key, server_key, unlicensed_key = (Ed25519PrivateKey.generate() for _ in range(3))
    licensed_keys = public_keys_of(client_key, server_key)
    server = derive_member_credentials(server_key, "lic2", licensed_keys)
    client = derive_member_credentials(client_key, "lic1", licensed_keys)
    assert mutual_tls_handshake(client, server) == (("DNS", "lic1"),)

    all_keys = public_keys_of(client_key, server_key, unlicensed_key)
    unlicensed_client = derive_member_credentials(unlicensed_key, "lic1", all_keys)
    with pytest.raises(ssl.SSLCertVerificationError):
        mutual_tls_handshake(unlicensed_client, server)


def test_derived_identity_does_not_depend_on_key_order():
    key = Ed25519PrivateKey.generate()
    licensed_keys = public_keys_of(Ed25519PrivateKey.generate(), key)
    original = derive_member_credentials(key, "lic2", licensed_keys)
    reordered = derive_member_credentials(key, "lic2", licensed_keys[::-1])
    assert reordered.identity_pem == original.identity_pem


def test_derived_tls_key_differs_from_server_key():
    key = Ed25519PrivateKey.generate()
    credentials = derive_member_credentials(key, "lic2", public_keys_of(key))
    assert credentials.key.private_bytes_raw() != key.private_bytes_raw()


def test_derived_certificates_never_expire():
    key = Ed25519PrivateKey.generate()
    for certificate in derive_member_credentials(key, "lic2", public_keys_of(key)).chain:
        assert certificate.not_valid_before_utc.year == 1970
        assert certificate.not_valid_after_utc.year == 9999


def test_derived_certificates_are_identical_across_releases():
    """During a rolling upgrade, each etcd member must accept the other release's certificates."""
    keys = [Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32) for number in (1, 2, 3)]
    public_keys = [key.public_key().public_bytes_raw().hex() for key in keys]
    # A repeated key must make no difference.
    derived = derive_member_credentials(keys[0], "lic1", [*public_keys, public_keys[0]])
    digests = [
        sha256(pem).hexdigest()[:16] for pem in (derived.trust_anchors, derived.identity_pem)
    ]
    assert digests == ["964ba04bc4357448", "5065313cf2fc4155"]
