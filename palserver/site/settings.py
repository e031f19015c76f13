"""The settings of ``palserver run``."""

from __future__ import annotations

import os
from dataclasses import dataclass, fields
from pathlib import Path

DEFAULT_TTL_S = 120.0

KEY_FILE = "server.pem"
"""What ``init`` writes, and what a server looks for beside its license."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """One member for each flag, under its name. Paths are absolute.

    Attributes:
        license: A file or a folder; ``more_licenses`` are those of a repeated ``--license``.
        overridden: Each flag whose file does not count, because the flag was repeated.
    """

    license: Path
    state_dir: Path
    more_licenses: tuple[Path, ...] = ()
    overridden: tuple[tuple[str, Path], ...] = ()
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
    node: str | None = None
    with_etcd: bool = False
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
        """Whether the flags are those of a triad."""
        return self.with_etcd or bool(self.etcd)

    def paths(self) -> list[Path]:
        """Return what the flags name for reading."""
        values = [getattr(self, each.name) for each in fields(self) if each.name != "state_dir"]
        return [*self.more_licenses, *(each for each in values if isinstance(each, Path))]


def without_folders(text: str, settings: Settings, *more: str | None) -> str:
    """Return a message for clients, who are not told where the files are."""
    paths = [*settings.paths(), *(Path(each) for each in more if each)]
    folders = {str(folder) for path in paths for folder in (path, *path.parents) if folder.name}
    for folder in sorted(folders, key=len, reverse=True):
        text = text.replace(folder + os.sep, "")
    return text
