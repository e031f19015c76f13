"""Run chaos episodes from one seed.

In each episode the clients work, a fault is injected and healed, the clients stop, and their
histories are checked.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Generic, Literal, Self

from fakeserver import FakeTriad
from fakeserver.model.errors import FakeTriadError
from palclient.platforms.clock import monotonic
from palserver.model.timing import failover_s
from tests.system.chaos.episodes import DOUBLED, WAIT_S, AnySetup, T
from tests.system.chaos.gauges import Gauges
from tests.system.chaos.habits import FEATURES, HEARTBEAT_S, WIDE
from tests.system.chaos.history import Turn, turns
from tests.system.chaos.linear import NEVER
from tests.system.chaos.members import Member, Stuck, start_member
from tests.system.chaos.verdict import Violation, verdicts

MEMBER_KINDS = ("threads", "tasks", "threads", "tasks")
CALM_S = (0.4, 0.8)  # of work before the fault
REST_S = 25.0  # a checkout, a queue wait and a return, on a busy machine
SLACK_S = 0.5


@dataclass(slots=True, kw_only=True)
class Outcome:
    """The result of one episode."""

    number: int
    kind: str
    note: str = ""
    election_s: float | None = None
    # For each client's first seat after the fault, seconds from the end of the election, or from
    # the request if that was later.
    shares_s: list[float] = field(default_factory=list)
    # sent by the client for that seat since the fault, according to its log
    requests: list[int] = field(default_factory=list)
    checkouts: int = 0
    errors: int = 0
    lost: int = 0
    orphaned: int = 0
    violations: list[Violation] = field(default_factory=list)


def deck(seed: int, kinds: Sequence[str]) -> Iterator[str]:
    """Yield all kinds in a shuffled order, again and again."""
    rng = random.Random(f"deck {seed}")
    while True:
        yield from rng.sample(list(kinds), len(kinds))


def new_triad(
    folder: Path,
    *,
    heartbeat_s: float = HEARTBEAT_S,
    grants: Literal["replicated", "flexnet"] = "replicated",
) -> FakeTriad:
    """Return a triad with the pools of the clients, on this machine."""
    return FakeTriad(
        features=FEATURES, heartbeat_s=heartbeat_s, state_dir=folder / "triad", grants=grants
    )


class Run(Generic[T]):
    """A triad and its clients, for the time of a ``with`` block.

    ``kinds`` are the episodes that it can play. ``through`` is a command that runs the program of a
    client in its own process.
    """

    def __init__(
        self,
        seed: int,
        folder: Path,
        triad: T,
        kinds: Mapping[str, Callable[[AnySetup[T]], None]],
        *,
        members: Sequence[str] = MEMBER_KINDS,
        clients_each: int = 1,
        heartbeat_s: float = HEARTBEAT_S,
        calm_s: tuple[float, float] = CALM_S,
        through: Sequence[str] = (),
    ) -> None:
        self._seed = seed
        self._folder = folder
        self._plays = kinds
        self._kinds = members
        self._clients_each = clients_each
        self._calm_s = calm_s
        self._election_s = failover_s(heartbeat_s)
        self._triad = triad
        self._through = through
        self._members: list[Member] = []
        self._started = 0
        self._healed_at = 0.0
        self.gauges = Gauges()

    def __enter__(self) -> Self:
        self._triad.__enter__()
        self._triad.wait_until_serving(WAIT_S)
        self._members = [self._start_member(kind) for kind in self._kinds]
        for member in self._members:
            self._admit(member)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for member in self._members:
            member.close()
        self._triad.close()

    def _start_member(self, kind: str) -> Member:
        self._started += 1
        worker = ("tests.system.chaos.worker", kind, self._triad.servername)
        return start_member(
            f"client-{self._started}-{kind}",
            kind,
            self._folder,
            worker,
            str(self._seed * 1000 + self._started),
            str(self._clients_each),
            through=self._through,
        )

    def _admit(self, member: Member) -> None:
        """Wait until a new process is ready. Each client may keep two threads: renewals, events."""
        member.wait_resting(time.monotonic() + REST_S)
        pid, more = member.process.pid, 2 * self._clients_each
        self.gauges.expect_at_rest(member.name, pid, more_threads=more)

    def list_pids(self) -> list[int | None]:
        """Return the process ids of the nodes and the clients; None for a node that is down."""
        return [each.pid for each in (*self._triad.nodes, *(m.process for m in self._members))]

    def play(self, number: int, kind: str) -> Outcome:
        """Run one episode.

        A timeout is a violation and ends the run.
        """
        outcome = Outcome(number=number, kind=kind)
        setup = AnySetup(
            self._triad, self._members, random.Random(f"{self._seed} {number}"), self._election_s
        )
        try:
            self._act(setup, kind)
            outcome.orphaned = self._settle()
        except (Stuck, FakeTriadError) as error:
            outcome.violations.append(Violation("stuck", f"{error}"))
        outcome.note = setup.note
        self._judge(outcome, setup)
        self._gauge()
        return outcome

    def _act(self, setup: AnySetup[T], kind: str) -> None:
        """Let the clients work, inject and heal the fault, and let them work again.

        Wait for slow machines, so that every history covers both sides of the fault.
        """
        for member in self._members:
            member.send_order("go")
        self._wait_all_work(setup)
        setup.let(*self._calm_s)
        self._plays[kind](setup)
        self._healed_at = monotonic()
        self._triad.heal()
        for node in self._triad.nodes:
            if not node.is_running:
                node.restart()
        setup.wait_served_by(self._triad.primary)
        self._wait_all_work(setup)
        setup.let(0.2, 0.4)

    def _wait_all_work(self, setup: AnySetup[T]) -> None:
        """Block until every living client has returned another seat."""
        before = {
            member.name: member.turns_ended() for member in self._members if member.ended_at is None
        }
        setup.wait(
            lambda: all(
                m.turns_ended() > before[m.name] for m in self._members if m.ended_at is None
            ),
            "every client works",
        )

    def _settle(self) -> int:
        """Stop the clients and wait until all seats are free; the others count as orphaned."""
        living = [member for member in self._members if member.ended_at is None]
        for member in living:
            member.send_order("rest")
        for member in living:
            member.wait_resting(time.monotonic() + REST_S)
        deadline = time.monotonic() + self._triad.ttl_s + self._election_s + SLACK_S
        while (left := self._holders()) and time.monotonic() < deadline:
            time.sleep(0.02)
        return len(left)

    def _holders(self) -> list[dict[str, Any]]:
        self._triad.wait_for_master(WAIT_S)  # a busy machine may have caused an election
        return [
            holder for feature in self._triad.usage()["features"] for holder in feature["holders"]
        ]

    # --- checks -----------------------------------------------------------------------------------

    def _judge(self, outcome: Outcome, setup: AnySetup[T]) -> None:
        """Read the histories, count, and record the violations."""
        read: list[Turn] = []
        served_at = self._served_at(setup.fault_at)
        for member in self._members:
            lines = list(member.news())
            outcome.violations += [
                Violation("child", f"of {member.name}: {line}")
                for line in lines
                if line["what"] == "child ended" and line["status"]
            ]
            own = turns(member.name, lines, member.frozen, member.ended_at)
            read += own
            if served_at is not None:
                _measure(outcome, own, lines, (setup.fault_at, served_at))
        outcome.orphaned += len(setup.left_behind)
        found = list(verdicts(read))
        outcome.election_s = None if served_at is None else served_at - setup.fault_at
        outcome.checkouts = len(read)
        outcome.errors = sum(violation.checker == "error" for violation in found)
        outcome.lost = sum(violation.checker == "lost" for violation in found)
        excused = {"error", "lost"} if outcome.kind in DOUBLED else set()
        outcome.violations += [violation for violation in found if violation.checker not in excused]
        if outcome.orphaned:
            outcome.violations.append(
                Violation("orphaned", f"{outcome.orphaned} seats have no holder")
            )

    def _served_at(self, fault_at: float) -> float | None:
        """Return when the next master began to serve; None if that was not before the repair."""
        times = [
            entry.at_s
            for entry in self._triad.journal.named("serving")
            if fault_at < entry.at_s < self._healed_at
        ]
        return times[0] if times and fault_at else None

    def _gauge(self) -> None:
        """Measure all processes while the clients are idle; replace the clients that have ended."""
        self.gauges.take({node.role: node.pid for node in self._triad.nodes})
        self.gauges.take(
            {member.name: member.process.pid for member in self._members if member.ended_at is None}
        )
        for position, member in enumerate(self._members):
            member.frozen.clear()
            if member.ended_at is not None:
                member.close()
                self._members[position] = self._start_member(member.kind)
                self._admit(self._members[position])


def _measure(
    outcome: Outcome,
    own: Sequence[Turn],
    lines: Sequence[dict[str, Any]],
    window: tuple[float, float],
) -> None:
    """Measure the time that the client added to an election.

    It is that of its first seat of the wide pool after the fault, from the end of the election, or
    from the request if that was later.
    """
    fault_at, served_at = window
    requests = [line["at"] for line in lines if line["what"] == "request"]
    wide = (
        turn for turn in own if turn.feature == WIDE.feature and served_at < turn.granted_at < NEVER
    )
    first = min(wide, key=lambda turn: turn.granted_at, default=None)
    if first is not None and not first.was_disturbed:
        outcome.shares_s.append(first.granted_at - max(served_at, first.asked_at))
        outcome.requests.append(
            sum(max(fault_at, first.asked_at) < at <= first.granted_at for at in requests)
        )
