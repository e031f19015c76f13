"""Reading and writing the key files of ``palclient license``."""

from __future__ import annotations

from pathlib import Path

import pytest

from palclient.errors import ConfigError
from palclient.licenses.file.signing import new_key, read_key, write_key


@pytest.mark.parametrize(
    "content", [b"", b"x", b"-----BEGIN PRIVATE KEY-----\nMC4\n-----END PRIVATE KEY-----\n"]
)
def test_key_file_errors_raise_config_error_with_file_name(
    content: bytes, license_dat: Path
) -> None:
    license_dat.with_name("bad.pem").write_bytes(content)
    with pytest.raises(ConfigError, match=r"bad\.pem: not a private key"):
        read_key("bad.pem")
    with pytest.raises(ConfigError, match=r"nope\.pem: the key cannot be read"):
        read_key("nope.pem")
    # An existing file is never overwritten.
    with pytest.raises(ConfigError, match=r"bad\.pem: the key cannot be written"):
        write_key("bad.pem", new_key())


def test_non_ed25519_key_is_rejected(working_directory: Path) -> None:
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    (working_directory / "x.pem").write_bytes(
        X25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    with pytest.raises(ConfigError, match="not an Ed25519 key"):
        read_key("x.pem")
