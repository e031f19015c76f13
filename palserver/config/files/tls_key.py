"""Read a TLS private key without stalling a running server.

OpenSSL validates an RSA key by testing its factors for primality. For a large key, that holds the
interpreter lock for seconds, which is long enough for a master to lose its role.
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, RSAPrivateNumbers
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from palclient.licenses.file.signing import read_private_key
from palclient.text.pem import is_der, read_pem

MAX_CACHED_KEYS = 4
"""The active and the new key, for both clients and etcd."""


def read_tls_key(path: Path, advice: str) -> PrivateKeyTypes:
    """Load a private key, which the caller must match with its certificate. Raises ConfigError."""
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        return _parse_key(read_pem(str(path), "key"))
    return read_private_key(str(path), advice)  # This explains what is wrong.


@lru_cache(MAX_CACHED_KEYS)
def _parse_key(content: bytes) -> PrivateKeyTypes:
    load_key = serialization.load_pem_private_key
    if is_der(content):
        load_key = serialization.load_der_private_key
    key = load_key(content, None, unsafe_skip_rsa_key_validation=True)
    if isinstance(key, RSAPrivateKey) and not _is_consistent(key.private_numbers()):
        return load_key(content, None)
    return key


def _is_consistent(key: RSAPrivateNumbers) -> bool:
    """Whether an RSA key's numbers fit together. Damage to any of them breaks an equation."""
    public = key.public_numbers
    has_exponents = all(
        factor > 2 and key.d % (factor - 1) == exponent and public.e * exponent % (factor - 1) == 1
        for factor, exponent in ((key.p, key.dmp1), (key.q, key.dmq1))
    )
    return has_exponents and key.p * key.q == public.n and key.q * key.iqmp % key.p == 1
