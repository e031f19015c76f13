"""Answers are signed by libsodium where it is installed, and else by cryptography."""

import sys

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from palserver.wire.guard import make_sign_function


@pytest.mark.parametrize("content", [b"", b"an answer", bytes(range(256)) * 1_000], ids=len)
def test_libsodium_and_cryptography_produce_same_signature(content, monkeypatch):
    pytest.importorskip("nacl")
    key = Ed25519PrivateKey.generate()
    libsodium_sign = make_sign_function(key)
    monkeypatch.setitem(sys.modules, "nacl.bindings", None)
    assert libsodium_sign != make_sign_function(key) == key.sign
    assert libsodium_sign(content) == key.sign(content)
