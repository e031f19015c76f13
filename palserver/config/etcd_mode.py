"""Choose between managed and external etcd, and store the choice in ``etcd.json``.

A triad server defaults to managed etcd, which it runs itself. If the ``etcd`` setting of a server
with external etcd is deleted by mistake, that default would start an empty cluster that its peers
never join. The stored choice lets startup fail instead. All calls block.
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
    """Validate the etcd settings, defaulting to managed etcd for a three-server license.

    Raises ConfigError if they conflict with each other or with the license, or if the server last
    used external etcd and ``--etcd`` is now missing, which is probably a mistake.
    """
    if not license_file.is_triad:
        if settings.uses_etcd:
            flag = "--with-etcd" if settings.with_etcd else "--etcd"
            advice = f"Remove {flag}, or request a three-server license from the publisher."
            raise ConfigError(f"{license_file.path} has only one SERVER line.", advice=advice)
    elif not settings.uses_etcd:
        if settings.with_etcd is False:
            raise ConfigError(
                f"{license_file.path} has three SERVER lines, which requires etcd.",
                advice="Remove the line with-etcd = no to use managed etcd, or run etcd yourself"
                " (see `palserver etcd-config`) and set --etcd URL,URL,URL.",
            )
        _reject_implicit_switch(settings.state_dir)
        return replace(settings, with_etcd=True)
    elif settings.etcd and (settings.etcd_port or settings.etcd_program):
        raise ConfigError(
            "--etcd-port and --etcd-program apply only to managed etcd.",
            advice="Remove them, or remove --etcd.",
        )
    return settings


def save_etcd_mode(settings: Settings) -> None:
    """Store whether this server uses managed etcd. Write errors are ignored."""
    if _read_saved_mode(settings.state_dir) is not bool(settings.with_etcd):
        with suppress(OSError):
            data = {"version": FORMAT_VERSION, "with_etcd": bool(settings.with_etcd)}
            write_json(settings.state_dir / ETCD_MODE_FILE, data)


def _reject_implicit_switch(state_dir: Path) -> None:
    """Raise ConfigError rather than silently switch from external etcd to an empty managed one."""
    was_managed = _read_saved_mode(state_dir)
    if was_managed is None:  # The directory is new, or predates release 0.5.0.
        was_managed = not _has_seat_data(state_dir) or _has_managed_etcd_data(state_dir)
    if not was_managed:
        raise ConfigError(
            f"The state directory {state_dir} was last used with an external etcd cluster, but"
            " --etcd is not set.",
            advice="Set --etcd URL,URL,URL to keep using that cluster. To switch to managed etcd,"
            " stop all three servers and restart each with --with-etcd.",
        )


def _has_seat_data(state_dir: Path) -> bool:
    with suppress(OSError):
        return (state_dir / SEATS_FILE).stat().st_size > 0
    return False


def _has_managed_etcd_data(state_dir: Path) -> bool:
    return any(map(os.path.isdir, (state_dir / MANAGED_ETCD_DIR).glob("*/member")))


def _read_saved_mode(state_dir: Path) -> bool | None:
    with suppress(OSError, ValueError, LookupError, TypeError):
        if isinstance(with_etcd := read_json(state_dir / ETCD_MODE_FILE)["with_etcd"], bool):
            return with_etcd
    return None
