"""``password.json``: the hash of the console's password. Without it nobody can log in."""

from __future__ import annotations

import hashlib
import hmac
import secrets
import unicodedata
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError
from palserver.state_dir.json_file import read_json, write_json

PASSWORD_FILE = "password.json"
FORMAT_VERSION = 1

MIN_PASSWORD_LENGTH = 8
MAX_PASSWORD_LENGTH = 256
MAX_SCRYPT_MEMORY_BYTES = 256 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class PasswordHash:
    """The console's password as a salted scrypt hash in hexadecimal digits; empty if none is set.

    Attributes:
        serial: Rises with each change. The servers of a triad keep the highest.
        n: With ``r`` and ``p``, the cost: 32 MiB, and about a quarter of a second.
    """

    version: int = FORMAT_VERSION
    serial: int = 0
    n: int = 2**15
    r: int = 8
    p: int = 3
    salt: str = ""
    hash: str = ""

    def matches(self, text: str) -> bool:
        """Whether this is the password. Blocks, but lets other threads run."""
        return bool(self.hash) and hmac.compare_digest(self._hash_of(text), self.hash)

    def with_new_password(self, text: str | None, now_s: float) -> PasswordHash:
        """Return the successor of this password; None stands for none. Blocks."""
        new = PasswordHash(
            serial=max(self.serial + 1, round(now_s * 1000)), salt=secrets.token_hex(16)
        )
        return new if text is None else replace(new, hash=PasswordHash._hash_of(new, text))

    def _hash_of(self, text: str) -> str:
        # A terminal and a browser may compose an accented letter in different ways.
        # The "echo" of Windows adds a blank.
        content = unicodedata.normalize("NFKC", text).strip().encode()
        salt = bytes.fromhex(self.salt)
        cost = {"n": self.n, "r": self.r, "p": self.p, "maxmem": MAX_SCRYPT_MEMORY_BYTES}
        return hashlib.scrypt(content, salt=salt, dklen=32, **cost).hex()


def decode_password(members: Mapping[str, Any]) -> PasswordHash:
    """Read the stored members. Raises ValueError, LookupError and TypeError."""
    if members["version"] > FORMAT_VERSION:
        raise ValueError("a newer palserver has written it")
    known = {name: type(usual)(members[name]) for name, usual in asdict(PasswordHash()).items()}
    bytes.fromhex(known["salt"] + known["hash"])
    return PasswordHash(**known)


def read_password(folder: Path) -> PasswordHash:
    """Return the password of a state folder. Raises ConfigError, whose message names no path."""
    try:
        return decode_password(read_json(folder / PASSWORD_FILE))
    except FileNotFoundError:
        return PasswordHash()
    except (OSError, ValueError, LookupError, TypeError, OverflowError) as error:
        raise ConfigError(
            f"Cannot read {PASSWORD_FILE}: {getattr(error, 'strerror', error)}.",
            advice="Run `palserver password` on the server to set the password again.",
        ) from error


def read_password_or_default(folder: Path) -> PasswordHash:
    """Return the password to replace. A damaged one counts as none."""
    with suppress(ConfigError):
        return read_password(folder)
    return PasswordHash()


def write_password(folder: Path, password: PasswordHash) -> None:
    """Replace the file in one step. Blocks. Raises ConfigError."""
    try:
        write_json(folder / PASSWORD_FILE, asdict(password))
    except OSError as error:
        raise ConfigError(
            f"Cannot write {folder / PASSWORD_FILE}: {error.strerror}.",
            advice="Free space on its disk, and run this as the user of the server.",
        ) from error
