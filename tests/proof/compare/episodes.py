"""Run the same episode on each system.

The clients work, the leader is killed or frozen and comes back, the clients stop, and their
histories are checked.
"""

from __future__ import annotations

import json
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Self

from palclient.transport import monotonic
from tests.proof.chaos.history import Turn, turns
from tests.proof.chaos.members import Member, Stuck, start_member
from tests.proof.compare.judge import Outcome, count, measure, most_too_many
from tests.proof.compare.peer import CALL_TIMEOUT_S, SILENCE_S, TTL_S, Peer
from tests.proof.compare.servers import LOOK_S

CLIENTS = 4
CALM_S = (0.5, 1.5)  # of work before the fault
FREEZE_S = 1.5 * TTL_S
AFTER_S = 4.0  # of work after the old leader is back
WAIT_S = 20.0
WHOLE_S = 90.0  # until the system can survive the next fault
SLACK_S = 0.5
REST_S = 2 * CALL_TIMEOUT_S + WAIT_S
KILL, FREEZE = "kill", "freeze"


@dataclass(slots=True)
class Loss:
    """When the leader failed, and when another was seen."""

    fault_at: float
    served_at: float | None = None


class Round:
    """A system with its clients, from a clean state, for the time of a ``with`` block."""

    def __init__(self, peer: Peer, folder: Path, seed: int) -> None:
        self._peer = peer
        self._folder = folder
        self._seed = seed
        self._rng = random.Random(seed)
        self._members: list[Member] = []

    def __enter__(self) -> Self:
        self._folder.mkdir(parents=True)
        try:
            self._peer.start(self._folder / "nodes")
            worker = (
                "tests.proof.compare.worker",
                self._peer.name,
                json.dumps(self._peer.access()),
            )
            self._members = [
                start_member(
                    f"client-{n}", self._peer.name, self._folder, worker, str(self._seed * 100 + n)
                )
                for n in range(CLIENTS)
            ]
            self._wait_rest()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """End all processes."""
        for member in self._members:
            member.close()
        self._peer.stop()

    def warm(self, pairs: int) -> list[float]:
        """Have a single client acquire and return seats; return the seconds of each pair."""
        first = self._members[0]
        for asked in (max(1, pairs // 10), pairs):
            first.send_order(f"warm {asked}")
            first.wait_resting(time.monotonic() + WAIT_S + asked * CALL_TIMEOUT_S / 10)
        return [
            float(taken_s)
            for line in first.news()
            if line["what"] == "warm"
            for taken_s in line["taken_s"]
        ][-pairs:]

    def play(self, kind: str) -> Outcome:
        """Run one episode.

        A timeout is recorded and ends the round.
        """
        outcome, loss = Outcome(system=self._peer.name, kind=kind), None
        try:
            self._peer.wait_whole(WHOLE_S)
            self._send_all("go")
            self._wait_all_work()
            self._let(*CALM_S)
            loss = self._lose(kind)
            self._wait_all_work()
            self._send_all("rest")
            self._wait_rest()
            outcome.orphaned = self._settle()
        except Stuck as error:
            outcome.stuck = str(error)
        self._judge(outcome, loss)
        return outcome

    def abandon(self) -> int:
        """Kill all clients; return how many of their seats are still taken after a lease time."""
        self._send_all("go")
        self._wait_all_work()
        self._let(0.5, 1.0)
        for member in self._members:
            member.kill()
        return self._settle()

    # --- the episode ------------------------------------------------------------------------------

    def _lose(self, kind: str) -> Loss:
        """Fail the leader, wait for the next one, and bring the old one back."""
        old = self._peer.leader()
        if old is None:
            raise Stuck("no node leads")
        loss = Loss(monotonic())
        if kind == KILL:
            self._peer.kill(old)
            self._watch(loss, old, WAIT_S)
            self._wait_all_work()
            self._let(0.5, 1.0)
            self._peer.restart(old)
        else:
            self._peer.freeze(old)
            self._watch(loss, old, FREEZE_S)
            self._let(*[max(0.0, loss.fault_at + FREEZE_S - monotonic())] * 2)
            self._peer.thaw(old)
        self._let(AFTER_S, AFTER_S)
        return loss

    def _watch(self, loss: Loss, old: int, limit_s: float) -> None:
        """Poll until another node leads."""
        while (
            served_at := self._peer.elected_at(loss.fault_at, old)
        ) is None and monotonic() < loss.fault_at + limit_s:
            threading.Event().wait(LOOK_S)
        loss.served_at = served_at

    def _let(self, least_s: float, most_s: float) -> None:
        threading.Event().wait(self._rng.uniform(least_s, most_s))

    def _send_all(self, word: str) -> None:
        for member in self._members:
            member.send_order(word)

    def _wait_rest(self) -> None:
        deadline = time.monotonic() + REST_S
        for member in self._members:
            member.wait_resting(deadline)

    def _wait_all_work(self) -> None:
        """Block until every client has returned another seat."""
        before = [member.turns_ended() for member in self._members]

        def all_have() -> bool:
            return all(
                member.turns_ended() > count
                for member, count in zip(self._members, before, strict=True)
            )

        _wait(all_have, WAIT_S, "every client works")

    def _settle(self) -> int:
        """Wait until no seat is taken; return how many are orphaned.

        Those are still taken after the time of a lease and an election.
        """
        with suppress(Stuck):
            _wait(
                lambda: self._peer.taken() == 0, TTL_S + SILENCE_S + SLACK_S, "all seats are free"
            )
        taken = self._peer.taken()
        if taken < 0:
            raise Stuck("no server reports the number of taken seats")
        return taken

    def _judge(self, outcome: Outcome, loss: Loss | None) -> None:
        read: list[Turn] = []
        for member in self._members:
            lines = list(member.news())
            own = turns(member.name, lines, [], None)
            read += own
            count(outcome, own, lines)
            if loss is not None and loss.served_at is not None:
                measure(outcome, own, loss.fault_at, loss.served_at)
        outcome.over_issued = most_too_many(read)
        if loss is not None and loss.served_at is not None:
            outcome.election_s = loss.served_at - loss.fault_at


def _wait(is_so: Callable[[], bool], limit_s: float, what: str) -> None:
    """Poll as ``servers.wait_until`` does, but more often."""
    deadline = time.monotonic() + limit_s
    while not is_so():
        if time.monotonic() > deadline:
            raise Stuck(f"timeout after {limit_s:g} s: {what}")
        threading.Event().wait(0.02)
