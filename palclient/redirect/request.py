"""The new value of a redirect, and the filters that select the values to replace (R2)."""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache, partial

from palclient.models import ServerName
from palclient.platforms.atomic_write import DEFAULTS, WriteOptions
from palclient.redirect.hosts import HostFilter, list_servers, matches_host_filter
from palclient.text.lexical import QUOTES


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerNameEditOptions:
    """The validated arguments of `plan_redirect`.

    ``old_values`` is ``only_from`` after `expand_old_values`, so it includes the new values too.
    """

    to: ServerName | None = None
    port: int | None = None
    old_values: frozenset[str] = frozenset()
    from_hosts: tuple[HostFilter, ...] = ()
    ini_names: tuple[str, ...] = ()
    add: str | None = None
    options: WriteOptions = DEFAULTS
    with_diff: bool = True
    # Cached per plan, because links may change between plans.
    resolve_directory: Callable[[str], str] = field(
        default_factory=lambda: lru_cache(64)(partial(os.path.realpath, strict=True))
    )

    @property
    def has_filter(self) -> bool:
        """Whether ``--from`` or ``--from-host`` is given."""
        return bool(self.old_values or self.from_hosts)

    def selects_name(self, path: str) -> bool:
        """Whether ``--ini-name`` is given and selects this file."""
        return any(
            normalize_file_name(path) == normalize_file_name(name) for name in self.ini_names
        )

    def matches(self, value: str, *, is_in_old_list: bool = False) -> bool:
        """Return whether a SERVERNAME or a registry value's server entry passes the filters.

        Every replacement is decided here, so that a filter applies to files and the registry alike.
        ``is_in_old_list`` means that ``--from`` names the entry together with its neighbors.
        """
        return not self.has_filter or is_in_old_list or self.selects(value)

    def selects(self, value: str) -> bool:
        """Whether ``--from`` or ``--from-host`` is given and selects this SERVERNAME."""
        if normalize_servername(value) in self.old_values:
            return True
        # After --port, the filter's port is gone, but a repeated run must still find the file.
        has_new_port = bool(self.port) and all(port == self.port for _, port in list_servers(value))
        return any(
            matches_host_filter(value, HostFilter(host.pattern) if has_new_port else host)
            for host in self.from_hosts
        )

    def selects_value(self, value: str) -> bool:
        """Whether ``--from`` selects this SERVERNAME, or an earlier run has replaced its value."""
        # With --from-host alone, `old_values` only contains the new value.
        if normalize_servername(value) not in self.old_values:
            return False
        return self.old_values != {normalize_servername(str(self.to))}


def normalize_file_name(path: str) -> str:
    """Return a file's name for comparison, ignoring case and macOS's decomposed accents."""
    return unicodedata.normalize("NFC", os.path.basename(path)).lower()


def normalize_servername(text: str) -> str:
    """Normalize spaces, quotes, case, leading zeros and a leading ``@`` for comparison."""
    text = "".join(text.split()).strip(QUOTES).lower()
    return re.sub(r"(^|[,;])(?:@|0+(?=[0-9]+@))", r"\1", text)
