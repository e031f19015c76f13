"""How this program is started, from a Python environment or from the bundle."""

from __future__ import annotations

import shutil
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from palclient.errors import ConfigError
from palclient.folders import is_frozen
from palserver.site.settings import Settings


def own_command() -> list[str]:
    """Return the words that start ``palserver``."""
    return [sys.executable] if is_frozen() else [sys.executable, "-m", "palserver"]


def name_etcd(settings: Settings) -> Settings:
    """Return the settings for a service, which has another PATH than its installer."""
    if settings.with_etcd:
        with suppress(ConfigError):  # the unit may be for another machine
            return replace(settings, etcd_program=find_etcd(settings.etcd_program))
    return settings


def find_etcd(named: Path | None) -> Path:
    """Return the program etcd: that of the flag, beside this one, or on the PATH.

    Raises:
        ConfigError: There is none.
    """
    folder = Path(sys.executable).parent
    names = [named] if named else [folder / "etcd", folder / "etcd.exe", "etcd"]
    for found in filter(None, map(shutil.which, map(str, names))):
        return Path(found).absolute()
    if named:
        raise ConfigError(f"--etcd-program: {named} is not a program.", advice="Correct the path.")
    raise ConfigError(
        f"--with-etcd needs the program etcd, which is neither in {folder} nor on the PATH.",
        advice="Copy it there from a release of etcd 3.5 or later, and make it executable. Or name"
        " it: --etcd-program FILE",
    )
