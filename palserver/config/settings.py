"""The settings of ``palserver run``, and which of them a running server can change.

A new setting needs a command-line flag in ``cli.run.add_arguments``, and a field of the same name
in `Settings`. It can then be set in ``palserver.ini`` too. Add it to `RELOADABLE_SETTINGS` if it needs no
restart.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, NamedTuple

from palserver.model.timing import HOUR_S

DEFAULT_TTL_S = 120.0
DEFAULT_WARN_DAYS = 30

SERVER_KEY_FILE = "server.pem"
"""The name of the file with a server's private signing key.

``palserver init`` writes it, and a server looks for it beside its license.
"""

RELOADABLE_SETTINGS = ("license", "more_licenses", "options", "access_keys", "alias", "warn_days")
"""The settings that a reread puts in force; see `merge_reloadable_settings`. All others wait for a restart."""


class SettingsOrigin(NamedTuple):
    """Where the settings came from, and how to read them again.

    Attributes:
        flags: The names of the settings that were given on the command line.
        replaced_keys: The names of the settings in the settings file that have no effect, because
            the command line gives them another value.
        reload: A function that reads the settings file again, and returns the new settings. Its
            argument is a list of further command-line arguments, which override the original ones.
            It blocks, and raises ConfigError.
    """

    flags: Collection[str]
    overridden_keys: Sequence[str]
    reload: Callable[[Sequence[str]], Settings]


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The settings of a server: one field for each flag of ``palserver run``. Paths are absolute.

    Attributes:
        license: The file or folder of the first ``--license``.
        more_licenses: The values of all further ``--license`` flags.
        overridden: The paths that are ignored because their flag was given again, each with that
            flag. For example, ``--options a.opt --options b.opt`` ignores ``a.opt``.
        with_etcd: Whether the server runs its own member of etcd. None if no setting says so;
            `choose_etcd` then decides by the license.
    """

    config: Path | None = None
    license: Path
    state_dir: Path
    more_licenses: tuple[Path, ...] = ()
    overridden: tuple[tuple[str, Path], ...] = ()
    origin: SettingsOrigin | None = field(default=None, compare=False, repr=False)
    options: Path | None = None
    listen: str | None = None
    ttl: float | None = None
    server_key: Path | None = None
    access_keys: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    allow_plain: bool = False
    max_connections: int | None = None
    trusted_proxy: tuple[str, ...] = ()
    alias: tuple[str, ...] = ()
    warn_days: int | None = None
    node: str | None = None
    with_etcd: bool | None = None
    etcd_program: Path | None = None
    etcd_port: int | None = None
    etcd: str | None = None
    etcd_prefix: str | None = None
    etcd_ca: Path | None = None
    etcd_cert: Path | None = None
    etcd_key: Path | None = None
    etcd_login: Path | None = None

    @property
    def licenses(self) -> tuple[Path, ...]:
        """All values of ``--license``."""
        return self.license, *self.more_licenses

    @property
    def uses_etcd(self) -> bool:
        """Whether the server is set to use etcd, either its own member or an external etcd."""
        return self.with_etcd or bool(self.etcd)

    @property
    def warning_period_s(self) -> float:
        """How many seconds before a license or certificate ends the warnings begin."""
        return (DEFAULT_WARN_DAYS if self.warn_days is None else self.warn_days) * 24 * HOUR_S

    @property
    def override_warnings(self) -> list[str]:
        """Return a warning for each line of the settings file that the command line overrides.

        ``state-dir`` is left out, since `state_dir_alerts` has a warning of its own for it.
        """
        return [
            f"{key} in {self.config} has no effect, since a flag of the command outranks it."
            " For a service, repeat `palserver service --install` without that flag."
            for key in (self.origin.overridden_keys if self.origin else ())
            if key != "state-dir"
        ]

    def is_controlled_by_ini(self, key: str) -> bool:
        """Return whether the settings file decides the setting named ``key``, such as ``listen``.

        It does if the server has a settings file, and no command-line flag overrides that setting.
        """
        flags = self.origin.flags if self.origin else ()
        return bool(self.config) and key in INI_KEYS and key.replace("-", "_") not in flags

    def as_dict(self) -> dict[str, Any]:
        """Return all settings as a dictionary, such as ``{"ttl": 30.0, "state_dir": ...}``.

        The entry ``license`` is a tuple with the paths of all ``--license`` flags.
        """
        values = {each.name: getattr(self, each.name) for each in fields(self)}
        del values["more_licenses"], values["overridden"], values["origin"]
        return values | {"license": self.licenses, "with_etcd": bool(self.with_etcd)}

    def paths(self) -> list[Path]:
        """Return the files and folders that the settings name, except for the state folder."""
        values = [getattr(self, each.name) for each in fields(self) if each.name != "state_dir"]
        return [*self.more_licenses, *(each for each in values if isinstance(each, Path))]


INI_KEYS = tuple(
    each.name.replace("_", "-")
    for each in fields(Settings)
    if each.name not in {"config", "more_licenses", "overridden", "origin"}
)
"""The names of the settings that the settings file may contain, such as ``state-dir``."""


def merge_reloadable_settings(running: Settings, new: Settings) -> Settings:
    """Return the settings that a running server has after a reread.

    Settings that can change without a restart get their values from ``wanted``, the newly read
    settings. All others keep their values from ``running``.
    """
    names = [*RELOADABLE_SETTINGS]
    if new.server_key:  # without a restart, a server never stops signing its answers
        names.append("server_key")
    if running.tls_cert and new.tls_cert:  # nor does it begin or end TLS
        names += ["tls_cert", "tls_key"]
    return replace(running, origin=new.origin, **{name: getattr(new, name) for name in names})


def diff_settings(old: Settings, new: Settings) -> dict[str, str]:
    """Return each setting that differs, by its name, with a text like "from 30 to 45"."""
    before, after = old.as_dict(), new.as_dict()
    return {
        name.replace(
            "_", "-"
        ): f"from {format_setting(before[name])} to {format_setting(after[name])}"
        for name in before
        if before[name] != after[name] and name != "config"
    }


def format_setting(value: object) -> str:
    """Return the value of a setting as an administrator would write it."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, tuple):
        return " and ".join(map(str, value)) or "none"
    return "the default" if value is None else f"{value:g}" if type(value) is float else str(value)


def strip_directories(text: str, settings: Settings, *more: str | None) -> str:
    """Return a message with bare file names in place of paths, so that clients may see it.

    The folders of the paths in the settings are removed, and the folders of the paths in ``more``.
    """
    paths = [*settings.paths(), *(Path(each) for each in more if each)]
    folders = {str(folder) for path in paths for folder in (path, *path.parents) if folder.name}
    for folder in sorted(folders, key=len, reverse=True):
        text = text.replace(folder + os.sep, "")
    return text
