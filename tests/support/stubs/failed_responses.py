"""Server faults, and how the transport must report each."""

from __future__ import annotations

from palclient.core.flow import FailureKind
from tests.support.stubs import faulty_servers

# (server behavior, expected kind of failure, text expected in the failure's detail)
ENDINGS: list[tuple[faulty_servers.Behaviour, FailureKind, str]] = [
    (faulty_servers.hangs_up, FailureKind.CUT_SHORT, "closed the connection without an answer"),
    (faulty_servers.cuts_short, FailureKind.CUT_SHORT, "in the middle"),
    (faulty_servers.cuts_the_head_short, FailureKind.CUT_SHORT, "in the middle"),
    (faulty_servers.resets, FailureKind.RESET, "errno"),
    (faulty_servers.speaks_ssh, FailureKind.NOT_HTTP, "SSH-2.0"),
    (faulty_servers.speaks_tls, FailureKind.NOT_HTTP, "\\x15"),
    (faulty_servers.never_stops_its_head, FailureKind.NOT_HTTP, "too long"),
    (faulty_servers.announces_too_much, FailureKind.NOT_OURS, "5000000"),
    (faulty_servers.never_stops, FailureKind.NOT_OURS, "more than 4194304"),
]
