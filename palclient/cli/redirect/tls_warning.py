"""Warn when ``--verify`` passes, but the clients' own TLS settings do not fit the new servers.

A client's user may be able to edit its file, so the file is not trusted: no path in it is touched
unless it is beside the file. The servers only get status requests, which carry no access key.
"""

from __future__ import annotations

import ssl
import stat
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import islice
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
from palclient.models import NodeStatus
from palclient.redirect.file_batches import BatchLimits
from palclient.redirect.results import FileChange, FileOutcome
from palclient.redirect.worker_pool import TimeoutWorkerPool
from palclient.text.excerpt import escape_unprintable
from palclient.transport.tls import create_ca_context

MAX_TESTED_FILES = 3

_ClientFile = FileChange | FileOutcome


class _ClientTls(NamedTuple):
    """A file's TLS settings. ``trust`` is True if TLS is on, but its CAs are not known here."""

    trust: bool | ssl.SSLContext
    ca_problem: str = ""


def warn_about_tls_settings(
    files: Iterable[_ClientFile],
    endpoints: Mapping[str, str],
    limits: BatchLimits,
    paths: Sequence[str],
) -> list[str]:
    """Test the first files against their new servers, and return a warning for each mismatch.

    Blocks for at most the path timeout and twice `TIMEOUT_S`. ``paths`` may configure a proxy.
    ``endpoints`` maps each verified SERVERNAME, in lowercase, to its servers with their ports. A
    search of the default ports could report the TLS failure of an unrelated service.
    """
    sample = list(
        islice((file for file in files if not is_value_path(file.path)), MAX_TESTED_FILES)
    )
    pool: TimeoutWorkerPool[_ClientFile, _ClientTls | None]
    pool = limits.pool(lambda file, _: _read_settings(file.path), lambda file: file.path)
    pool.add_all(sample)
    settings = {file.path: tls for file, tls in pool.results() if isinstance(tls, _ClientTls)}
    sample = [file for file in sample if file.path in settings]

    def find_problem(file: _ClientFile) -> str:
        servers = endpoints.get(str(parse_servername(file.new)).lower(), file.new)
        return _find_problem(servers, settings[file.path], paths)

    with ThreadPoolExecutor(MAX_TESTED_FILES) as executor:
        problems = executor.map(find_problem, sample)
    return [
        escape_unprintable(f"{file.path}: {problem}")
        for file, problem in zip(sample, problems, strict=True)
        if problem
    ]


def _read_settings(path: str) -> _ClientTls | None:
    """Return a file's TLS settings, or None if they are unreadable, invalid or inherited."""
    try:
        document = read_ini(path)
    except ConfigError:
        return None
    # Not `read_tls_settings`, which looks up the CA file's path, even on another computer's share.
    ca_file = get_value(document, CA_FILE)
    tls_value = get_value(document, TLS).lower() or ("yes" if ca_file else "no")
    if tls_value not in TRUE_VALUES | FALSE_VALUES or inherits_site_settings(document):
        return None
    if tls_value in FALSE_VALUES:
        return _ClientTls(trust=False)
    if ca_path := _find_file_beside(path, ca_file):
        try:
            return _ClientTls(trust=create_ca_context(str(ca_path)))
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
