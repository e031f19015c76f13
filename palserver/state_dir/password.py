"""``password.json``: the hash of the console password. Login is disabled without it."""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
import unicodedata
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError
from palserver.state_dir.json_file import read_json, write_json

PASSWORD_FILE = "password.json"  # noqa: S105
FORMAT_VERSION = 1

MIN_PASSWORD_LENGTH = 8
MAX_PASSWORD_LENGTH = 256
MAX_SCRYPT_MEMORY_BYTES = 256 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class PasswordHash:
    """The console password as a salted, hex-encoded scrypt hash; empty if no password is set.

    Attributes:
        serial: Increases with each change. In a triad, the highest serial wins.
        n: With ``r`` and ``p``, the scrypt cost: 32 MiB, and about a quarter of a second.
    """

    version: int = FORMAT_VERSION
    serial: int = 0
    n: int = 2**15
    r: int = 8
    p: int = 3
    salt: str = ""
    hash: str = ""

    def matches(self, text: str) -> bool:
        """Return whether ``text`` is the password. Blocks without the GIL. Raises ConfigError."""
        return bool(self.hash) and hmac.compare_digest(self._compute_hash(text), self.hash)

    def with_new_password(self, text: str | None, now_s: float) -> PasswordHash:
        """Return a hash of ``text`` with a higher serial. None clears the password.

        Blocks. Raises ConfigError.
        """
        new = PasswordHash(
            serial=max(self.serial + 1, round(now_s * 1000)), salt=secrets.token_hex(16)
        )
        return new if text is None else replace(new, hash=PasswordHash._compute_hash(new, text))

    def _compute_hash(self, text: str) -> str:
        # Terminals and browsers may encode accents differently, and `echo` on Windows adds a space.
        content = unicodedata.normalize("NFKC", text).strip().encode()
        salt = bytes.fromhex(self.salt)
        cost = {"n": self.n, "r": self.r, "p": self.p, "maxmem": MAX_SCRYPT_MEMORY_BYTES}
        try:
            return hashlib.scrypt(content, salt=salt, dklen=32, **cost).hex()
        except ValueError as error:
            raise _explain_scrypt_failure(error) from error


def _explain_scrypt_failure(error: ValueError) -> ConfigError:
    message = f"Cannot hash the password with scrypt: {str(error).rstrip('.')}."
    if not re.search("unsupported|fips", str(error), re.IGNORECASE):
        return ConfigError(message)
    return ConfigError(
        message,
        advice="FIPS mode does not allow scrypt. Use the standalone server bundle, which has its"
        " own OpenSSL, and do not give it a FIPS configuration in OPENSSL_CONF. Or manage the"
        " server with `palserver` commands instead of the console.",
    )


def decode_password(data: Mapping[str, Any]) -> PasswordHash:
    """Deserialize a stored hash. Raises ValueError, LookupError or TypeError if it is invalid."""
    if data["version"] > FORMAT_VERSION:
        raise ValueError("it was written by a newer version of palserver")
    values = {name: type(default)(data[name]) for name, default in asdict(PasswordHash()).items()}
    bytes.fromhex(values["salt"] + values["hash"])
    return PasswordHash(**values)


def read_password(state_dir: Path) -> PasswordHash:
    """Load the console's password hash, if set. Raises ConfigError, without revealing the path."""
    try:
        return decode_password(read_json(state_dir / PASSWORD_FILE))
    except FileNotFoundError:
        return PasswordHash()
    except (OSError, ValueError, LookupError, TypeError, OverflowError) as error:
        raise ConfigError(
            f"Cannot read {PASSWORD_FILE}: {getattr(error, 'strerror', error)}.",
            advice="Run `palserver password` on the server to reset the password.",
        ) from error


def read_password_or_default(state_dir: Path) -> PasswordHash:
    """Load the password hash in order to replace it, treating an unreadable file as no password."""
    with suppress(ConfigError):
        return read_password(state_dir)
    return PasswordHash()


def write_password(state_dir: Path, password: PasswordHash) -> None:
    """Store the password hash atomically. Blocks. Raises ConfigError."""
    try:
        write_json(state_dir / PASSWORD_FILE, asdict(password))
    except OSError as error:
        raise ConfigError(
            f"Cannot write {state_dir / PASSWORD_FILE}: {error.strerror}.",
            advice="Check for free disk space, and run the command under the server's account.",
        ) from error
