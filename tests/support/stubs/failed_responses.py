"""Server faults, and how the transport must report each."""

from __future__ import annotations

from palclient.core.flow import FailureKind
from tests.support.stubs import faulty_servers

# (server behavior, expected kind of failure, text expected in the failure's detail)
FAILURE_CASES: list[tuple[faulty_servers.Behavior, FailureKind, str]] = [
    (
        faulty_servers.closes_without_response,
        FailureKind.CUT_SHORT,
        "closed the connection without an answer",
    ),
    (faulty_servers.truncates_body, FailureKind.CUT_SHORT, "in the middle"),
    (faulty_servers.truncates_headers, FailureKind.CUT_SHORT, "in the middle"),
    (faulty_servers.resets_connection, FailureKind.RESET, "errno"),
    (faulty_servers.sends_ssh_banner, FailureKind.NOT_HTTP, "SSH-2.0"),
    (faulty_servers.sends_tls_alert, FailureKind.NOT_HTTP, "\\x15"),
    (faulty_servers.sends_endless_headers, FailureKind.NOT_HTTP, "too long"),
    (faulty_servers.declares_oversized_body, FailureKind.NOT_OURS, "5000000"),
    (faulty_servers.sends_endless_body, FailureKind.NOT_OURS, "more than 4194304"),
]
