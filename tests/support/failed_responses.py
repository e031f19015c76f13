"""List each kind of failed reply: the server's behavior, the outcome and words of the detail."""

from __future__ import annotations

from palclient.core.flow import Outcome
from tests.support import faulty_servers

ENDINGS: list[tuple[faulty_servers.Behaviour, Outcome, str]] = [
    (faulty_servers.hangs_up, Outcome.CUT_SHORT, "closed the connection without an answer"),
    (faulty_servers.cuts_short, Outcome.CUT_SHORT, "in the middle of its answer"),
    (faulty_servers.cuts_the_head_short, Outcome.CUT_SHORT, "in the middle of its answer"),
    (faulty_servers.resets, Outcome.RESET, "errno"),
    (faulty_servers.speaks_ssh, Outcome.NOT_HTTP, "SSH-2.0"),
    (faulty_servers.speaks_tls, Outcome.NOT_HTTP, "\\x15"),
    (faulty_servers.never_stops_its_head, Outcome.NOT_HTTP, "too long"),
    (faulty_servers.announces_too_much, Outcome.NOT_OURS, "5000000"),
    (faulty_servers.never_stops, Outcome.NOT_OURS, "more than 4194304"),
]
