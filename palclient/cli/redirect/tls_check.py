"""Check for ``--verify`` that the clients' own TLS settings fit the new servers.

A client's user may be able to edit its file, so the file is not trusted: no path in it is touched
unless it is beside the file. The servers only get status requests, which carry no access key.
"""

from __future__ import annotations

import ssl
import stat
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from os.path import normpath
from pathlib import Path
from typing import NamedTuple

from palclient.cli.verify import TIMEOUT_S, find_proxy
from palclient.client.client import Client
from palclient.config.settings_files import get_value, inherits_site_settings
from palclient.connection_settings import CA_FILE, FALSE_VALUES, TLS, TRUE_VALUES
from palclient.core.flow import FailureKind
from palclient.errors import ConfigError
from palclient.formats.ini import read_ini
from palclient.formats.registry_names import is_value_path
from palclient.formats.servername import parse_servername
from palclient.formats.tls_aliases import find_tls_aliases
from palclient.models import NodeStatus
from palclient.redirect.file_batches import BatchLimits
from palclient.redirect.results import FileChange, FileOutcome
from palclient.redirect.worker_pool import TimeoutWorkerPool
from palclient.text.excerpt import escape_unprintable
from palclient.text.pem import read_pem
from palclient.transport.tls import create_ca_context

MAX_PARALLEL_TESTS = 8

_ClientFile = FileChange | FileOutcome


class _ClientTls(NamedTuple):
    """A file's TLS settings. ``trust`` is True if TLS is on, but its CAs are not known here."""

    trust: bool | ssl.SSLContext
    ca_problem: str = ""


class TlsMismatch(NamedTuple):
    """A message about similar files. If none ``is_to_change``, they already name the servers."""

    message: str
    is_to_change: bool


def find_tls_mismatches(
    files: Iterable[_ClientFile],
    endpoints: Mapping[str, str],
    limits: BatchLimits,
    paths: Sequence[str],
) -> list[TlsMismatch]:
    """Test each distinct TLS configuration of ``files`` against their new servers.

    Blocks while it reads the files, and for at most twice `TIMEOUT_S` per test. ``paths`` may
    configure a proxy. ``endpoints`` maps each verified SERVERNAME, in lowercase, to its servers
    with their ports. A search of the default ports could report the TLS failure of an unrelated
    service.
    """
    ini_files = [file for file in files if not is_value_path(file.path)]
    by_ca_content: dict[bytes, _ClientTls] = {}
    pool: TimeoutWorkerPool[_ClientFile, _ClientTls | None]
    pool = limits.pool(
        lambda file, _: _read_settings(file.path, by_ca_content), lambda file: file.path
    )
    pool.add_all(ini_files)
    settings = {file.path: tls for file, tls in pool.results() if isinstance(tls, _ClientTls)}
    groups = defaultdict[tuple[str, _ClientTls], list[_ClientFile]](list)
    for file in ini_files:
        if file.path in settings:
            groups[file.new, settings[file.path]].append(file)

    def find_problem(group: tuple[str, _ClientTls]) -> str:
        value, tls = group
        return _find_problem(endpoints.get(str(parse_servername(value)).lower(), value), tls, paths)

    with ThreadPoolExecutor(MAX_PARALLEL_TESTS) as executor:
        problems = executor.map(find_problem, groups)
    return [
        _make_mismatch(group, problem)
        for group, problem in zip(groups.values(), problems, strict=True)
        if problem
    ]


def _make_mismatch(files: Sequence[_ClientFile], problem: str) -> TlsMismatch:
    changes = [file for file in files if isinstance(file, FileChange)]
    first, *others = changes or files
    location = f"{first.path} and {len(others)} more" if others else first.path
    return TlsMismatch(escape_unprintable(f"{location}: {problem}"), is_to_change=bool(changes))


def _read_settings(path: str, by_ca_content: dict[bytes, _ClientTls]) -> _ClientTls | None:
    """Return a file's TLS settings, or None if they are unreadable, invalid or inherited.

    Copies of one CA file share their entry in ``by_ca_content``, and so compare equal.
    """
    try:
        document = read_ini(path)
    except ConfigError:
        return None
    # Not `read_tls_settings`, which looks up the CA file's path, even on another computer's share.
    switch_alias, ca_alias = find_tls_aliases(document)
    ca_file = get_value(document, CA_FILE)
    tls_value = get_value(document, TLS).lower() or ("yes" if ca_file or switch_alias else "no")
    if ca_alias is not None:
        ca_file = ca_alias.value
    if tls_value not in TRUE_VALUES | FALSE_VALUES or inherits_site_settings(document):
        return None
    if tls_value in FALSE_VALUES:
        return _ClientTls(trust=False)
    if ca_path := _find_file_beside(path, ca_file):
        try:
            content = read_pem(str(ca_path), "CA certificate file")
            return by_ca_content.get(content) or by_ca_content.setdefault(
                content, _ClientTls(trust=create_ca_context(str(ca_path)))
            )
        except ConfigError as error:
            cause = error.__cause__
            # If the file cannot be read, that may only apply to this account.
            is_unreadable = isinstance(cause, OSError) and not isinstance(cause, ssl.SSLError)
            if not is_unreadable:
                return _ClientTls(trust=True, ca_problem=f"{error.message} {error.advice}")
    return _ClientTls(trust=True)


def _find_file_beside(ini_path: str, ca_file: str) -> Path | None:
    """Return the CA file's path if it is a regular file, and no link, beside the INI file."""
    directory = Path(ini_path).absolute().parent
    named_path = Path(normpath(directory / ca_file))
    if named_path.parent == Path(normpath(directory)):
        path = directory / named_path.name
        with suppress(OSError, ValueError):  # ValueError: a NUL in the path
            if stat.S_ISREG(path.lstat().st_mode):
                return path
    return None


def _find_problem(servers: str, settings: _ClientTls, paths: Sequence[str]) -> str:
    """Return why a client with these settings cannot use some of the servers, or ""."""
    if settings.ca_problem:
        return settings.ca_problem
    query = partial(_query_servers, servers, paths)
    nodes = query(tls=settings.trust)
    untrusted = [node for node in nodes if node.outcome == FailureKind.NOT_TRUSTED.value]
    if untrusted and isinstance(settings.trust, ssl.SSLContext):
        return (
            f"with this client's CAFILE, {untrusted[0].endpoint} is {untrusted[0].detail}. Deploy a"
            " CA file that has the new servers' CA, or correct their certificates."
        )
    suspects = {
        position
        for position, node in enumerate(nodes)
        if not _responds(node) and node.outcome != FailureKind.TIMED_OUT.value
    }
    if not suspects:
        return ""
    # A server that is down can fail in the same way, so confirm that the other setting works.
    mismatched = ", ".join(
        str(node.endpoint)
        for position, node in enumerate(query(tls=not settings.trust))
        if position in suspects and _responds(node)
    )
    if not mismatched:
        return ""
    if settings.trust:
        return (
            f"this client requires TLS, which is not enabled on {mismatched}. Enable TLS on the"
            " servers."
        )
    return (
        f"this client does not use TLS, which is required by {mismatched}. Set TLS=yes or CAFILE"
        " on the clients, or allow-plain on the servers."
    )


def _query_servers(
    servers: str, paths: Sequence[str], *, tls: bool | ssl.SSLContext
) -> tuple[NodeStatus, ...]:
    try:
        with Client(servers, tls=tls, proxy=find_proxy(paths)) as client:
            return client.status(timeout=TIMEOUT_S).nodes
    except ConfigError:  # The check of the servers has reported it, and --force has ignored it.
        return ()


def _responds(node: NodeStatus) -> bool:
    """Return whether a server speaks the protocol that was tried, whatever its certificate."""
    return node.reachable or node.outcome == FailureKind.NOT_TRUSTED.value
