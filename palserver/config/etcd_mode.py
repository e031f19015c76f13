"""Decide whether a server runs its own member of etcd, and remember that in ``etcd.json``.

With three SERVER lines and no setting for etcd, a server runs its own etcd member. That is wrong
for a server that has used an external etcd, and whose setting ``etcd`` was deleted by mistake: it
would start an empty etcd, and never meet the other two servers. ``etcd.json`` records the earlier
choice, so that such a start can be refused. All calls block.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.file.model import LicenseFile
from palserver.config.settings import Settings
from palserver.state_dir.json_file import read_json, write_json

ETCD_MODE_FILE = "etcd.json"
FORMAT_VERSION = 1

MANAGED_ETCD_DIR = "etcd"
SEATS_FILE = "triad.db"


def resolve_etcd_mode(settings: Settings, license_file: LicenseFile) -> Settings:
    """Return the settings, with ``with_etcd`` turned on if the server must run its own etcd member.

    That is so if the license ``read`` is for a triad, and the settings name no external etcd.

    Raises ConfigError if the settings for etcd contradict each other or the number of SERVER lines.
    It also raises if this server last used an external etcd and ``--etcd`` is now missing, since
    that setting was probably deleted by mistake.
    """
    if not license_file.is_triad:
        if settings.uses_etcd:
            flag = "--with-etcd" if settings.with_etcd else "--etcd"
            advice = f"Leave out {flag}, or ask the publisher for a license for three servers."
            raise ConfigError(f"{license_file.path} has one SERVER line.", advice=advice)
    elif not settings.uses_etcd:
        if settings.with_etcd is False:
            raise ConfigError(
                f"{license_file.path} has three SERVER lines, and three servers need etcd.",
                advice="Remove the line with-etcd = no. Or run etcd yourself, as"
                " `palserver etcd-config` prints it, and name it with --etcd URL,URL,URL.",
            )
        _check_past(settings.state_dir)
        return replace(settings, with_etcd=True)
    elif settings.etcd and (settings.etcd_port or settings.etcd_program):
        raise ConfigError(
            "--etcd-port and --etcd-program are only for a server's own member of etcd.",
            advice="Leave them out, or leave out --etcd.",
        )
    return settings


def save_etcd_mode(settings: Settings) -> None:
    """Store whether this server runs its own member of etcd. A failed write is ignored."""
    if _read(settings.state_dir) is not bool(settings.with_etcd):
        with suppress(OSError):
            members = {"version": FORMAT_VERSION, "with_etcd": bool(settings.with_etcd)}
            write_json(settings.state_dir / ETCD_MODE_FILE, members)


def _check_past(folder: Path) -> None:
    """Raise ConfigError if the state folder was last used with an external etcd."""
    had_own = _read(folder)
    if had_own is None:  # a new folder, or one from before 0.5.0
        had_own = not _has_seats(folder) or _has_member(folder)
    if not had_own:
        raise ConfigError(
            f"The state folder {folder} has served with another etcd, but --etcd is missing.",
            advice="Name that etcd again with --etcd URL,URL,URL. To let the servers run etcd"
            " themselves instead, stop all three, and give each --with-etcd.",
        )


def _has_seats(folder: Path) -> bool:
    with suppress(OSError):
        return (folder / SEATS_FILE).stat().st_size > 0
    return False


def _has_member(folder: Path) -> bool:
    return any(map(os.path.isdir, (folder / MANAGED_ETCD_DIR).glob("*/member")))


def _read(folder: Path) -> bool | None:
    with suppress(OSError, ValueError, LookupError, TypeError):
        if isinstance(with_etcd := read_json(folder / ETCD_MODE_FILE)["with_etcd"], bool):
            return with_etcd
    return None
