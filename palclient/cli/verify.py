"""Check that new servers are a triad with a master before INI files name them (R3).

Requests and answers are those of ``palclient status``, from ``core``. They are sent by the standard
library's HTTP client, because the one-file tool lacks h11 and could otherwise read only plain
responses (R9).
"""

from __future__ import annotations

import socket
from contextlib import nullcontext
from http.client import HTTPConnection, HTTPException
from queue import Empty, SimpleQueue
from threading import Thread
from time import monotonic
from typing import TYPE_CHECKING

from palclient.core import reports
from palclient.core.flow import Answered, Failed, Outcome
from palclient.core.identity import Mismatch, compare_identity
from palclient.core.retry import RetryPolicy
from palclient.core.server_selection import RequestContext
from palclient.core.topology import Knowledge, new_topology
from palclient.errors import ConfigError, NoQuorum, NoServerReachable, explain

if TYPE_CHECKING:
    from collections.abc import Sequence

    from palclient.core.flow import Call
    from palclient.models import NodeStatus, ServerName, TriadStatus

TIMEOUT_S = 5.0  # for all nodes together
_BODY_LIMIT_BYTES = 1 << 16  # of a status

_SILENT = frozenset({Mismatch.NO_ANSWER, Mismatch.OTHER_NAME})
_START = (
    "Start the servers first (palclient status shows them), or use --force if they start later."
)
_ADVICE = f"No INI file was changed. {_START}"

_OUTCOMES: tuple[tuple[type[Exception], Outcome], ...] = (
    (ConnectionRefusedError, Outcome.REFUSED),
    (ConnectionResetError, Outcome.RESET),
    (TimeoutError, Outcome.TIMED_OUT),
    (socket.gaierror, Outcome.NAME_UNKNOWN),
    (UnicodeError, Outcome.NAME_UNKNOWN),  # such as a label of more than 63 characters
    (HTTPException, Outcome.NOT_HTTP),
    (OSError, Outcome.UNREACHABLE),
)


def require_triad(
    servername: ServerName, *, only_master: bool = False, timeout_s: float = TIMEOUT_S
) -> None:
    """Raise unless the servers are those that SERVERNAME says, in order, and one is master.

    Blocks for at most ``timeout_s`` seconds. With ``only_master`` one of the servers must be
    master; the others are not checked.

    Raises:
        NoServerReachable: no server answers, or not all three do.
        NoQuorum: some answer, and none is master.
        ConfigError: a server does not match its entry in SERVERNAME.
    """
    nodes = _query(servername, timeout_s=timeout_s).nodes
    states = "".join(
        f"\n    {node.endpoint!s:<28} {node.state}{f' ({node.detail})' if node.detail else ''}"
        for node in nodes
    )
    # Not TriadStatus.master: it is None if two servers claim one term.
    has_master = any(node.is_serving for node in nodes)
    if not any(node.reachable for node in nodes):
        message = f"{servername}: none of these servers answers.{states}"
        raise NoServerReachable(message, advice=_ADVICE)
    findings = () if only_master else compare_identity(servername, nodes)
    what = "".join(f"\n    {finding.message}" for finding in findings)
    if any(finding.mismatch not in _SILENT for finding in findings):
        message = f"{servername}: these are not the three servers of a triad, in order.{what}"
        raise ConfigError(message, advice=_advise(servername, nodes))
    if not has_master:
        raise NoQuorum(f"{servername}: none of these servers is master.{states}", advice=_ADVICE)
    if findings:
        message = f"{servername}: not all of these servers answer.{what}"
        advice = f"{_advise(servername, nodes)} If the value is right: {_START}"
        raise NoServerReachable(message, advice=f"{advice} --verify=master asks for a master only.")


def _advise(servername: ServerName, nodes: Sequence[NodeStatus]) -> str:
    """Return the advice for a wrong SERVERNAME, with the right one if all answers agree on it."""
    triads = {node.triad for node in nodes if node.triad}
    names = ",".join(*triads) if len(triads) == 1 else ""
    is_new = names and names != str(servername)
    return f"No INI file was changed.{f' The servers call themselves {names}.' if is_new else ''}"


def _query(servername: ServerName, *, timeout_s: float) -> TriadStatus:
    """Ask each node for its status, all at once.

    Slow name look-ups and slow answers count towards ``timeout_s``, too: each request runs on a
    thread of its own, which is abandoned then.
    """
    began = monotonic()
    context = RequestContext(
        knowledge=Knowledge(new_topology(servername), nullcontext()),
        policy=RetryPolicy(),
        random=lambda: 0.0,
    )
    flow = reports.fetch_status(context, now=began, timeout_s=timeout_s)
    calls = {call.id: call for call in next(flow).start}
    inbox: SimpleQueue[Answered | Failed] = SimpleQueue()
    for call in calls.values():
        Thread(
            target=lambda call=call: inbox.put(_send(call)),
            name=f"palclient-verify-{call.id}",
            daemon=True,
        ).start()
    try:
        while True:
            event = _wait_for_event(inbox, calls, began + timeout_s)
            calls.pop(event.call_id)
            flow.send(event)
    except StopIteration as end:
        triad: TriadStatus = end.value
        return triad


def _wait_for_event(
    inbox: SimpleQueue[Answered | Failed], calls: dict[int, Call], until: float
) -> Answered | Failed:
    try:
        return inbox.get(timeout=max(0.0, until - monotonic()))
    except Empty:
        return Failed(
            call_id=next(iter(calls)),
            now=monotonic(),
            outcome=Outcome.TIMED_OUT,
            sent=True,
            detail="no answer in time",
        )


def _send(call: Call) -> Answered | Failed:
    sent_at = monotonic()
    # The core has replaced an endpoint without a port by ten with one.
    assert call.endpoint.port is not None
    connection = HTTPConnection(
        call.endpoint.host, call.endpoint.port, timeout=max(0.001, call.answer_by - sent_at)
    )
    try:
        connection.request(
            call.request.method, call.request.target, headers={"User-Agent": "palclient"}
        )
        answer = connection.getresponse()
        body = answer.read(_BODY_LIMIT_BYTES)
    except tuple(kind for kind, _ in _OUTCOMES) as error:
        outcome = next(outcome for kind, outcome in _OUTCOMES if isinstance(error, kind))
        return Failed(
            call_id=call.id,
            now=monotonic(),
            outcome=outcome,
            sent=True,
            detail=explain(error),
        )
    finally:
        connection.close()
    return Answered(
        call_id=call.id,
        now=monotonic(),
        sent_at=sent_at,
        status=answer.status,
        content_type=answer.headers.get("Content-Type", ""),
        body=body,
    )
