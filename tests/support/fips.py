"""Imitate the errors of OpenSSL's FIPS provider, as seen with OpenSSL 3.5."""

from unittest.mock import Mock

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from palclient.licenses.file import signing


def refuse_ed25519(monkeypatch):
    """Fail like the cryptography package from PyPI, which blames the length of a valid key."""
    refuse = Mock(side_effect=ValueError("An Ed25519 public key is 32 bytes long"))
    monkeypatch.setattr(Ed25519PublicKey, "from_public_bytes", refuse)
    monkeypatch.setattr(signing, "_load_public_key", refuse)  # It may have cached keys.


def refuse_scrypt(monkeypatch):
    """Make ``hashlib.scrypt`` fail."""
    error = ValueError("[digital envelope routines] unsupported")
    monkeypatch.setattr("hashlib.scrypt", Mock(side_effect=error))
