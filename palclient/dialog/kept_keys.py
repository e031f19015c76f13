"""The license keys that a user has typed, in a private file in the user's state folder.

There is one file for each ``license_file`` and computer. A home folder that roams to another
computer therefore brings no key there, which would take a second place at the publisher's shop.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum
from hashlib import sha256
from pathlib import Path
from typing import Any

from palclient.atomic_write import replace_file
from palclient.errors import ConfigError, explain
from palclient.file_in_use import open_when_free
from palclient.folders import find_state_directory
from palclient.licenses import computer
from palclient.platforms.files import make_private_directory, open_private, wait_for_lock
from palclient.values import Value, field

FORMAT = 1
_READ_BYTES = 1 << 20
_LOCK_LIMIT_S = 15.0


class Outcome(Enum):
    """How a call of the publisher's ``activate`` has ended. The values are stored."""

    ACCEPTED = "accepted"  # its license is installed, which need not last longer than the old one
    REFUSED = "refused"
    UNREACHABLE = "unreachable"
    UNUSABLE = "unusable"  # it gave a license that could not be installed


class KeptKey(Value):
    """A key that the shop has accepted once. Times are seconds since 1970.

    Attributes:
        product: The name of the product in whose window it was typed.
        features: Those of its latest license.
        signatures: Those of the lines that it has brought into ``license_file``.
        replaced: The signatures of the lines that its latest license has replaced.
        version: The highest version of the program that has sent it to the shop.
        asked_at: When the latest call began.
        is_answered: Whether the latest call has ended. A program may exit before that.
        answered_at: When ``outcome`` became known.
        words: Why the key was refused or its license was unusable, for the user.
        detail: The same for support, also if the shop was unreachable. Never has the key.
    """

    key: str = field(repr=False)
    product: str
    features: tuple[str, ...] = ()
    signatures: tuple[str, ...] = field(default=(), repr=False)
    replaced: tuple[str, ...] = field(default=(), repr=False)
    version: str = "0"
    asked_at: float = 0.0
    is_answered: bool = True
    answered_at: float = 0.0
    outcome: Outcome = Outcome.ACCEPTED
    words: str = field(default="", repr=False)
    detail: str = ""


def read_keys(license_file: str) -> dict[str, KeptKey]:
    """Return the kept keys by their text, the latest typed last. Raises ConfigError."""
    path = _find_file(license_file)
    try:
        return _read(path)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {explain(error)}.") from error


@contextmanager
def changing_keys(license_file: str) -> Iterator[dict[str, KeptKey]]:
    """Yield what `read_keys` returns, and store the changes. Raises ConfigError.

    The user's other programs wait meanwhile, so the block must not call the shop.
    """
    path = _find_file(license_file)
    try:
        make_private_directory(path.parent)
        with open(path.with_name("keys.lock"), "ab", opener=open_private) as lock:
            wait_for_lock(lock, _LOCK_LIMIT_S)
            before = _read(path)
            yield (keys := dict(before))
            if list(keys.values()) != list(before.values()):
                _write(path, keys)
    except OSError as error:
        raise ConfigError(f"{path} cannot be written: {explain(error)}.") from error


def _find_file(license_file: str) -> Path:
    name = f"{computer.computer_id()} {os.path.normcase(os.path.realpath(license_file))}"
    digest = sha256(os.fsencode(name)).hexdigest()[:32]
    return find_state_directory("palclient") / "keys" / f"{digest}.json"


def _read(path: Path) -> dict[str, KeptKey]:
    """Read a file. A damaged one counts as none, since the user can type the key again."""
    try:
        with open_when_free(str(path)) as file:
            content = file.read(_READ_BYTES)
    except FileNotFoundError:
        return {}
    try:
        members = json.loads(content)
        if int(members["palclient_keys"]) <= FORMAT:
            return {kept.key: kept for kept in map(_decode, members["keys"])}
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return {}
    raise ConfigError(f"A newer version of palclient wrote {path}.")


def _decode(members: Any) -> KeptKey:
    return KeptKey(
        key=str(members["key"]),
        product=str(members["product"]),
        features=tuple(map(str, members["features"])),
        signatures=tuple(map(str, members["signatures"])),
        replaced=tuple(map(str, members["replaced"])),
        version=str(members["version"]),
        asked_at=float(members["asked_at"]),
        is_answered=bool(members["is_answered"]),
        answered_at=float(members["answered_at"]),
        outcome=Outcome(members["outcome"]),
        words=str(members["words"]),
        detail=str(members["detail"]),
    )


def _encode(kept: KeptKey) -> dict[str, object]:
    return {
        "key": kept.key,
        "product": kept.product,
        "features": kept.features,
        "signatures": kept.signatures,
        "replaced": kept.replaced,
        "version": kept.version,
        "asked_at": kept.asked_at,
        "is_answered": kept.is_answered,
        "answered_at": kept.answered_at,
        "outcome": kept.outcome.value,
        "words": kept.words,
        "detail": kept.detail,
    }


def _write(path: Path, keys: dict[str, KeptKey]) -> None:
    if not keys:
        path.unlink()
        return
    # A replacement has the permissions of the file that it replaces.
    os.close(open_private(path, os.O_WRONLY | os.O_CREAT))
    members = {"palclient_keys": FORMAT, "keys": [_encode(kept) for kept in keys.values()]}
    replace_file(str(path), json.dumps(members).encode())
