"""The settings of ``palserver run``, and which of them can change without a restart.

To add a setting, add a flag in ``cli.run.add_arguments`` and a field of the same name in
`Settings`. That also makes it available in ``palserver.ini``. If it needs no restart, add it to
`RELOADABLE_SETTINGS`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, NamedTuple

from palclient.errors import ConfigError
from palserver.model.timing import HOUR_S

DEFAULT_TTL_S = 120.0
DEFAULT_WARN_DAYS = 30

SERVER_KEY_FILE = "server.pem"
"""The server's private signing key. Written by ``palserver init``; expected next to the license."""

RELOADABLE_SETTINGS = (
    "license",
    "more_licenses",
    "options",
    "access_keys",
    "alias",
    "warn_days",
    "keep_names",
    "no_relay",
    "no_step_aside",
)
"""The settings that a reread always applies. See `merge_reloadable_settings`."""


class SettingsOrigin(NamedTuple):
    """Where the settings came from, and how to reload them.

    Attributes:
        flags: The names of the settings given on the command line.
        overridden_keys: The INI keys that the command line overrides with a different value.
        reload: Reloads the settings file. Takes extra command-line arguments, which override the
            original ones. Blocks, and raises ConfigError.
        misplaced_keys: An error for each key that is ignored because it is in no section.
    """

    flags: Collection[str]
    overridden_keys: Sequence[str]
    reload: Callable[[Sequence[str]], Settings]
    misplaced_keys: Sequence[ConfigError] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """A server's settings, with one field per flag of ``palserver run``. Paths are absolute.

    The field names determine the keys of ``palserver.ini``, so they must not change.

    Attributes:
        license: The file or directory given by the first ``--license``.
        more_licenses: The values of any additional ``--license`` flags.
        overridden: The (flag, path) pairs that are ignored because the flag was repeated. For
            example, ``--options a.opt --options b.opt`` ignores ``a.opt``.
        with_etcd: Whether to use managed etcd. If None, `resolve_etcd_mode` decides.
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
    keep_names: int | None = None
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
    no_relay: bool = False
    no_step_aside: bool = False

    @property
    def licenses(self) -> tuple[Path, ...]:
        """All values of ``--license``."""
        return self.license, *self.more_licenses

    @property
    def uses_etcd(self) -> bool:
        """Whether managed or external etcd is configured."""
        return self.with_etcd or bool(self.etcd)

    @property
    def warning_period_s(self) -> float:
        """How long in advance to warn that a license or certificate will expire."""
        return (DEFAULT_WARN_DAYS if self.warn_days is None else self.warn_days) * 24 * HOUR_S

    @property
    def override_warnings(self) -> list[str]:
        """A warning for each key in the settings file that a flag overrides.

        ``state-dir`` is skipped, because `lint_state_dir` has a more specific warning.
        """
        if not self.origin:
            return []
        return [
            f"{key} in {self.config} has no effect because a command-line flag overrides it."
            " For a service, rerun `palserver service --install` without that flag."
            for key in self.origin.overridden_keys
            if key != "state-dir"
        ]

    def reject_misplaced_keys(self) -> None:
        """Raise ConfigError for a key in no section. A start only warns, so that it serves."""
        if self.origin and self.origin.misplaced_keys:
            raise self.origin.misplaced_keys[0]

    def is_controlled_by_ini(self, key: str) -> bool:
        """Return whether there is a settings file, and no flag overrides its ``key``."""
        flags = self.origin.flags if self.origin else ()
        return bool(self.config) and key in INI_KEYS and key.replace("-", "_") not in flags

    def as_dict(self) -> dict[str, Any]:
        """Return the settings by field name, with all license paths as a tuple in ``license``."""
        values = {setting.name: getattr(self, setting.name) for setting in fields(self)}
        del values["more_licenses"], values["overridden"], values["origin"]
        return values | {"license": self.licenses, "with_etcd": bool(self.with_etcd)}

    def paths(self) -> list[Path]:
        """Return all configured files and directories, except the state directory."""
        values = [
            getattr(self, setting.name) for setting in fields(self) if setting.name != "state_dir"
        ]
        return [*self.more_licenses, *(value for value in values if isinstance(value, Path))]


INI_KEYS = tuple(
    setting.name.replace("_", "-")
    for setting in fields(Settings)
    if setting.name not in {"config", "more_licenses", "overridden", "origin"}
)
"""The valid keys of the settings file, such as ``state-dir``."""


def merge_reloadable_settings(running: Settings, new: Settings) -> Settings:
    """Return ``running``, updated with the ``new`` values that can be applied without a restart."""
    names = [*RELOADABLE_SETTINGS]
    if new.server_key:  # Disabling response signing requires a restart.
        names.append("server_key")
    if running.tls_cert and new.tls_cert:  # So does enabling or disabling TLS.
        names += ["tls_cert", "tls_key"]
    return replace(running, origin=new.origin, **{name: getattr(new, name) for name in names})


def diff_settings(old: Settings, new: Settings) -> dict[str, str]:
    """Map the INI key of each changed setting to a description such as "from 30 to 45"."""
    before = old.as_dict()
    after = new.as_dict()
    changes = {}
    for name in before:
        if before[name] != after[name] and name != "config":
            key = name.replace("_", "-")
            changes[key] = f"from {format_setting(before[name])} to {format_setting(after[name])}"
    return changes


def format_setting(value: object) -> str:
    """Format a setting's value for use in a message."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, tuple):
        return " and ".join(map(str, value)) or "none"
    if value is None:
        return "the default"
    return f"{value:g}" if type(value) is float else str(value)


def strip_directories(text: str, settings: Settings, *extra_paths: str | None) -> str:
    """Shorten the paths in a message to file names, to hide the directory layout from clients.

    This covers the paths in ``settings`` and ``extra_paths``.
    """
    paths = [*settings.paths(), *(Path(path) for path in extra_paths if path)]
    directories = {
        str(directory) for path in paths for directory in (path, *path.parents) if directory.name
    }
    for directory in sorted(directories, key=len, reverse=True):
        text = text.replace(directory + os.sep, "")
    return text
