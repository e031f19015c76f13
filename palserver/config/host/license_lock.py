"""Keep a second server on this machine from granting the same seats.

Two servers with one license would each grant all its seats. So a server takes a machine-wide lock
for each feature. The lock's name is made from signed parts of the license: host ID, the server's
public key, vendor and feature. A second server therefore needs the same lock even if it has another
port, state folder or account, or a renewal of the license.
"""

from __future__ import annotations

import errno
import os
import socket
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from hashlib import sha256
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.file.hostid import normalize_hostid
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.file.signing import parse_sign_value
from palclient.platforms.files import try_lock
from palserver.config.host.machine import get_endpoint


class LicenseInUseError(ConfigError):
    """Another server on this machine serves a feature of the same license."""


class LicenseLock:
    """Machine-wide locks that keep a second server from serving the same licensed features.

    The operating system releases them when this process ends.
    """

    def __init__(self, take: Callable[[str, str], Callable[[], None]] | None = None) -> None:
        self._take = take or _take
        self._held: dict[str, Callable[[], None]] = {}

    def acquire(self, license_file: LicenseFile, server: ServerLine) -> None:
        """Take the locks for the features of this license, and release all other locks.

        Raises ConfigError if another server has one of them. The held locks then stay as they were.
        """
        alike = [each for each in license_file.servers if _identity(each) == _identity(server)]
        # A license may name one machine on several SERVER lines, and so allow it several servers.
        # Hosts and ports are not signed, so they cannot tell these servers apart: each takes one of
        # as many slots as there are such lines. A slot is not tied to the position of a line, which
        # a new license may change.
        choices = [_lock_names(license_file, server, slot) for slot in range(len(alike))]
        # At a reread, keep the slot that is held already.
        choices.sort(key=lambda names: names.keys().isdisjoint(self._held))
        # A further lock keeps two of these servers from taking the same line.
        twins = [each for each in alike if get_endpoint(each) == get_endpoint(server)]
        line = _lock_names(license_file, server, (get_endpoint(server), twins.index(server)))
        for names in choices[:-1]:
            with suppress(ConfigError):
                return self._hold(names | line)
        return self._hold(choices[-1] | (line if len(alike) > 1 else {}))

    def _hold(self, wanted: dict[str, str]) -> None:
        """Take the ``wanted`` locks, and then release all other locks of this object.

        ``wanted`` maps the name of each lock to the feature that it protects. New locks are taken
        before old ones are released, so that no other server starts in between.
        """
        with ExitStack() as undo:
            for name, feature in wanted.items():
                if name not in self._held:
                    self._held[name] = self._take(name, feature)
                    undo.callback(self._release, name)
            undo.pop_all()
        for name in self._held.keys() - wanted.keys():
            self._release(name)

    def close(self) -> None:
        """Release all locks."""
        for name in list(self._held):
            self._release(name)

    def _release(self, name: str) -> None:
        self._held.pop(name)()


def is_license_locked(license_file: LicenseFile, server: ServerLine) -> bool:
    """Return whether a server on this machine holds the locks for this license's features. Blocks.

    On Linux this only reads the system's list of locks. On other systems it tries to take the locks
    and releases them at once. A server that starts in just that moment may find them taken, and
    fail to start.
    """

    def look(name: str, feature: str) -> Callable[[], None]:
        if f"@{name}".encode() in listed:
            raise LicenseInUseError(feature)
        return lambda: None

    is_linux = sys.platform == "linux"
    try:
        listed = set(Path("/proc/net/unix").read_bytes().split() if is_linux else ())
        with closing(LicenseLock(look if is_linux else None)) as lock:
            lock.acquire(license_file, server)
    except (ConfigError, OSError) as error:
        return isinstance(error, LicenseInUseError)
    return False


def _lock_names(license_file: LicenseFile, server: ServerLine, slot: object) -> dict[str, str]:
    """Return the name of each lock that a server needs, with the feature that it protects.

    ``slot`` is a value that goes into every name. A license that names one machine on several
    SERVER lines allows several servers there. Each of them passes a different ``slot``, so that
    their locks do not collide.
    """
    names = {}
    for line in license_file.features:
        publisher, _ = parse_sign_value(line.sign or "") or (b"", b"")
        # Servers up to 0.3.0 take only the lock that is named with the publisher's key.
        for key in (b"", publisher):
            parts = _identity(server), slot, key, line.vendor, line.name
            names[f"palserver-{sha256(ascii(parts).encode()).hexdigest()[:32]}"] = line.name
    return names


def _identity(server: ServerLine) -> object:
    """Return the signed parts of a SERVER line: its host IDs and its public key."""
    return sorted(map(normalize_hostid, server.hostid.split())), server.key


def _take(name: str, feature: str) -> Callable[[], None]:
    """Take a lock, and return a function that releases it. Raises ConfigError if it is taken."""
    with ExitStack() as held:
        try:
            if _lock(name, held):
                return held.pop_all().close
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise ConfigError(f"Cannot lock the license of {feature}: {error}.") from error
    raise LicenseInUseError(
        f"Another palserver on this machine already serves this license ({feature}).",
        advice="Stop it first. To give it a new license, run `palserver reread`.",
    )


def _lock(name: str, held: ExitStack) -> bool:
    if sys.platform == "linux":
        # A name without a file: a service may have a /tmp of its own, and old files are deleted.
        held.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0{name}")
        return True
    else:  # noqa: RET505 - for mypy
        shared = Path(os.environ["PROGRAMDATA"] if os.name == "nt" else "/var/tmp")  # noqa: S108
        descriptor = os.open(shared / f"{name}.lock", os.O_RDONLY | os.O_CREAT, 0o644)
        return try_lock(held.enter_context(os.fdopen(descriptor, "rb"))) is not False
