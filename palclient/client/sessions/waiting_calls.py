"""Track the calls that wait for seats, so that the process's lost leases make way for them."""

from __future__ import annotations

import os
from typing import Protocol
from weakref import WeakValueDictionary

from palclient.core.leases.queue_policy import WaitingCalls


class _Session(Protocol):
    def on_call_queued(self) -> None:
        """Make any obstructing leases leave the queue. Must not block."""


class WaitingCallRegistry(WaitingCalls):
    """A process's waiting calls, and the sessions to notify when one is queued."""

    def __init__(self) -> None:
        super().__init__()
        # Unlike a WeakSet, this can be copied while another thread adds to it.
        self._sessions: WeakValueDictionary[int, _Session] = WeakValueDictionary()

    def add_session(self, session: _Session) -> None:
        """Notify a session from now on, without keeping it alive."""
        self._sessions[id(session)] = session

    def mark_queued(self, call: object, feature: str) -> None:
        """Record that a call is queued. The caller must remove it from ``queued_features``."""
        if call in self.queued_features:
            return
        self.queued_features[call] = feature
        for session_ref in self._sessions.valuerefs():
            session = session_ref()
            if session is not None:
                session.on_call_queued()


_registry = WaitingCallRegistry()


def get_waiting_calls() -> WaitingCallRegistry:
    """Return the registry that all clients of this process share."""
    return _registry


def _reset_after_fork() -> None:
    """Forget the parent's calls, which never finish in a forked child."""
    global _registry  # noqa: PLW0603
    _registry = WaitingCallRegistry()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
