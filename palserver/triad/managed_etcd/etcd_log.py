"""Read and rotate ``etcd.log``, and explain the errors in it."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from palserver.model.addresses import is_loopback
from palserver.model.alerts import Alert, abbreviate_names
from palserver.triad.etcd.advice import RESTORE_HINT

MAX_LOG_BYTES = 10 << 20
MAX_TAIL_BYTES = 1 << 16
MAX_ERROR_LENGTH = 300

OUTDATED_DATA_MESSAGE = (
    "The member's data is outdated and will be resynchronized once both peers are reachable. If"
    " this machine was replaced and should rejoin the cluster, delete the `etcd` subdirectory of"
    f" its state directory. {RESTORE_HINT}"
)

VERSION_ADVICE = (
    "If etcd's version has changed, that is the likely cause. Put the previous version back, or"
    ' rebuild etcd as described under "Upgrade etcd" in the manual.'
)
IPV4_SOURCE_ADVICE = (
    "Add the address to that host's DNS records, or make the peer connect from its SERVER address."
)
# A temporary address in DNS would only work until it expires.
IPV6_SOURCE_ADVICE = (
    "Turn off temporary addresses (privacy extensions) on the peer, and make it connect from its"
    " SERVER address."
)

_OUTDATED_DATA = re.compile(r"tocommit\(\d+\) is out of range|permanently removed")
_FATAL_ERROR = re.compile(r'"level":"(?:fatal|panic)"|^panic:')
_OTHER_VERSION_DATA = re.compile(
    r"lower than determined cluster version"
    r'|version \\?"[\d.]+\\?" is not supported'
    # A newer etcd fails like this on old log entries, but also on damaged ones.
    r"|removed all voters|unmarshal should never fail"
)
_REJECTED_ADDRESS = re.compile(
    r'"remote-addr":"\[?([\w.:%]+?)\]?:\d+".*(?:match any of DNSNames|certificate is valid for)'
)


def read_tail(path: Path, offset: int) -> str:
    """Return the end of the log, starting no earlier than ``offset``, or "" if it is unreadable."""
    with suppress(OSError), open(path, "rb") as file:
        file.seek(max(offset, file.seek(0, os.SEEK_END) - MAX_TAIL_BYTES))
        return file.read().decode(errors="replace")
    return ""


def rotate(path: Path) -> None:
    """Rotate the log by copying and truncating it, because etcd keeps it open."""
    shutil.copy(path, path.with_suffix(".log.1"))
    os.truncate(path, 0)


def reports_outdated_data(log_text: str) -> bool:
    """Return whether etcd exited because its data is older than the cluster expects."""
    return bool(_OUTDATED_DATA.search(log_text))


def explain_exit(log_text: str, connectivity_advice: str) -> str:
    """Explain why etcd exited. Known causes include a fix; other fatal errors are quoted."""
    if reports_outdated_data(log_text):
        return OUTDATED_DATA_MESSAGE
    if "has already been bootstrapped" in log_text:
        return (
            "The member has no data and can only join the cluster while both peers are reachable."
            f" {connectivity_advice} {RESTORE_HINT}"
        )
    if _OTHER_VERSION_DATA.search(log_text):
        return f"{_quote_fatal_error(log_text)} {VERSION_ADVICE}"
    return _quote_fatal_error(log_text)


def _quote_fatal_error(log_text: str) -> str:
    for line in filter(_FATAL_ERROR.search, log_text.splitlines()):
        with suppress(ValueError, KeyError):
            entry = json.loads(line)
            return f"{entry['msg']}: {entry.get('error', 'see etcd.log')}."[:MAX_ERROR_LENGTH]
    return "See etcd.log in its state directory."


def rejected_peer_alerts(host: str, log_text: str) -> list[Alert]:
    """Warn if etcd rejected a peer whose IP address does not match its certificate."""
    rejected = set(_REJECTED_ADDRESS.findall(log_text))
    # A member whose host name resolves to loopback rejects itself, which is harmless.
    addresses = sorted(address for address in rejected if not is_loopback(address))
    addresses_by_advice = defaultdict(list)
    for address in addresses:
        advice = IPV6_SOURCE_ADVICE if ":" in address else IPV4_SOURCE_ADVICE
        addresses_by_advice[advice].append(address)
    texts = [
        f"The etcd member on {host} is rejecting connections from {abbreviate_names(sources)},"
        f" because the source address does not match the peer's SERVER host. {advice}"
        " If that machine is a copy of a server, stop it instead."
        for advice, sources in addresses_by_advice.items()
    ]
    return [Alert(kind="etcd", text=text) for text in texts]
