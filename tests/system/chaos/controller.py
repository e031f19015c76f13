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
from tests.system.chaos.checkers import Violation, find_violations
from tests.system.chaos.client_process import ClientProcess, StuckError, start_client_process
from tests.system.chaos.episodes import DOUBLE_FAULT_KINDS, WAIT_TIMEOUT_S, EpisodeContext, T
from tests.system.chaos.history import CheckoutRecord, parse_checkouts
from tests.system.chaos.linearizability import NEVER
from tests.system.chaos.load_profiles import FEATURES, HEARTBEAT_S, WIDE
from tests.system.chaos.resources import ResourceMonitor

CLIENT_KINDS = ("threads", "tasks", "threads", "tasks")
WARMUP_S = (0.4, 0.8)  # of work before the fault
REST_S = 25.0  # a checkout, a queue wait and a return, on a busy machine
SLACK_S = 0.5


@dataclass(slots=True, kw_only=True)
class EpisodeResult:
    """The result of one episode."""

    number: int
    kind: str
    note: str = ""
    election_s: float | None = None
    # For each client's first seat after the fault, seconds from the end of the election, or from
    # the request if that was later.
    client_delays_s: list[float] = field(default_factory=list)
    # sent by the client for that seat since the fault, according to its log
    requests: list[int] = field(default_factory=list)
    checkouts: int = 0
    errors: int = 0
    lost: int = 0
    orphaned: int = 0
    violations: list[Violation] = field(default_factory=list)


def shuffled_kinds(seed: int, kinds: Sequence[str]) -> Iterator[str]:
    """Yield all kinds in a shuffled order, again and again."""
    rng = random.Random(f"deck {seed}")
    while True:
        yield from rng.sample(list(kinds), len(kinds))


def make_triad(
    directory: Path,
    *,
    heartbeat_s: float = HEARTBEAT_S,
    grants: Literal["replicated", "flexnet"] = "replicated",
) -> FakeTriad:
    """Return a triad with the pools of the clients, on this machine."""
    return FakeTriad(
        features=FEATURES, heartbeat_s=heartbeat_s, state_dir=directory / "triad", grants=grants
    )


class ChaosController(Generic[T]):
    """A triad and its clients, for the time of a ``with`` block.

    ``kinds`` are the episodes that it can play. ``through`` is a command that runs the program of a
    client in its own process.
    """

    def __init__(
        self,
        seed: int,
        directory: Path,
        triad: T,
        kinds: Mapping[str, Callable[[EpisodeContext[T]], None]],
        *,
        client_kinds: Sequence[str] = CLIENT_KINDS,
        clients_per_process: int = 1,
        heartbeat_s: float = HEARTBEAT_S,
        warmup_s: tuple[float, float] = WARMUP_S,
        command_prefix: Sequence[str] = (),
    ) -> None:
        self._seed = seed
        self._directory = directory
        self._plays = kinds
        self._kinds = client_kinds
        self._clients_per_process = clients_per_process
        self._warmup_s = warmup_s
        self._election_s = failover_s(heartbeat_s)
        self._triad = triad
        self._command_prefix = command_prefix
        self._clients: list[ClientProcess] = []
        self._started = 0
        self._healed_at = 0.0
        self.resource_monitor = ResourceMonitor()

    def __enter__(self) -> Self:
        self._triad.__enter__()
        self._triad.wait_until_serving(WAIT_TIMEOUT_S)
        self._clients = [self._start_client(kind) for kind in self._kinds]
        for client in self._clients:
            self._admit(client)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for client in self._clients:
            client.close()
        self._triad.close()

    def _start_client(self, kind: str) -> ClientProcess:
        self._started += 1
        worker = ("tests.system.chaos.worker", kind, self._triad.servername)
        return start_client_process(
            f"client-{self._started}-{kind}",
            kind,
            self._directory,
            worker,
            str(self._seed * 1000 + self._started),
            str(self._clients_per_process),
            command_prefix=self._command_prefix,
        )

    def _admit(self, client: ClientProcess) -> None:
        """Wait until a new process is ready. Each client may keep two threads: renewals, events."""
        client.wait_until_idle(time.monotonic() + REST_S)
        pid, more = client.process.pid, 2 * self._clients_per_process
        self.resource_monitor.limit_idle_threads(client.name, pid, extra_threads=more)

    def list_pids(self) -> list[int | None]:
        """Return the process ids of the nodes and the clients; None for a node that is down."""
        return [each.pid for each in (*self._triad.nodes, *(m.process for m in self._clients))]

    def run_episode(self, number: int, kind: str) -> EpisodeResult:
        """Run one episode.

        A timeout is a violation and ends the run.
        """
        result = EpisodeResult(number=number, kind=kind)
        episode = EpisodeContext(
            self._triad, self._clients, random.Random(f"{self._seed} {number}"), self._election_s
        )
        try:
            self._act(episode, kind)
            result.orphaned = self._settle()
        except (StuckError, FakeTriadError) as error:
            result.violations.append(Violation("stuck", f"{error}"))
        result.note = episode.note
        self._judge(result, episode)
        self._gauge()
        return result

    def _act(self, episode: EpisodeContext[T], kind: str) -> None:
        """Let the clients work, inject and heal the fault, and let them work again.

        Wait for slow machines, so that every history covers both sides of the fault.
        """
        for client in self._clients:
            client.send_command("go")
        self._wait_all_work(episode)
        episode.sleep_between(*self._warmup_s)
        self._plays[kind](episode)
        self._healed_at = monotonic()
        self._triad.heal()
        for node in self._triad.nodes:
            if not node.is_running:
                node.restart()
        episode.wait_until_master(self._triad.primary)
        self._wait_all_work(episode)
        episode.sleep_between(0.2, 0.4)

    def _wait_all_work(self, episode: EpisodeContext[T]) -> None:
        """Block until every living client has returned another seat."""
        before = {
            client.name: client.count_checkins()
            for client in self._clients
            if client.ended_at is None
        }
        episode.wait_until(
            lambda: all(
                m.count_checkins() > before[m.name] for m in self._clients if m.ended_at is None
            ),
            "every client works",
        )

    def _settle(self) -> int:
        """Stop the clients and wait until all seats are free; the others count as orphaned."""
        living = [client for client in self._clients if client.ended_at is None]
        for client in living:
            client.send_command("rest")
        for client in living:
            client.wait_until_idle(time.monotonic() + REST_S)
        deadline = time.monotonic() + self._triad.ttl_s + self._election_s + SLACK_S
        while (left := self._holders()) and time.monotonic() < deadline:
            time.sleep(0.02)
        return len(left)

    def _holders(self) -> list[dict[str, Any]]:
        self._triad.wait_for_master(WAIT_TIMEOUT_S)  # a busy machine may have caused an election
        return [
            holder for feature in self._triad.usage()["features"] for holder in feature["holders"]
        ]

    # --- checks -----------------------------------------------------------------------------------

    def _judge(self, result: EpisodeResult, episode: EpisodeContext[T]) -> None:
        """Read the histories, count, and record the violations."""
        read: list[CheckoutRecord] = []
        served_at = self._served_at(episode.fault_at)
        for client in self._clients:
            lines = list(client.read_new_entries())
            result.violations += [
                Violation("child", f"of {client.name}: {line}")
                for line in lines
                if line["what"] == "child ended" and line["status"]
            ]
            own = parse_checkouts(client.name, lines, client.frozen, client.ended_at)
            read += own
            if served_at is not None:
                _measure(result, own, lines, (episode.fault_at, served_at))
        result.orphaned += len(episode.leaked_lease_ids)
        found = list(find_violations(read))
        result.election_s = None if served_at is None else served_at - episode.fault_at
        result.checkouts = len(read)
        result.errors = sum(violation.checker == "error" for violation in found)
        result.lost = sum(violation.checker == "lost" for violation in found)
        excused = {"error", "lost"} if result.kind in DOUBLE_FAULT_KINDS else set()
        result.violations += [violation for violation in found if violation.checker not in excused]
        if result.orphaned:
            result.violations.append(
                Violation("orphaned", f"{result.orphaned} seats have no holder")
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
        self.resource_monitor.sample({node.role: node.pid for node in self._triad.nodes})
        self.resource_monitor.sample(
            {client.name: client.process.pid for client in self._clients if client.ended_at is None}
        )
        for position, client in enumerate(self._clients):
            client.frozen.clear()
            if client.ended_at is not None:
                client.close()
                self._clients[position] = self._start_client(client.kind)
                self._admit(self._clients[position])


def _measure(
    result: EpisodeResult,
    own: Sequence[CheckoutRecord],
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
        checkout
        for checkout in own
        if checkout.feature == WIDE.feature and served_at < checkout.granted_at < NEVER
    )
    first = min(wide, key=lambda checkout: checkout.granted_at, default=None)
    if first is not None and not first.was_interrupted:
        result.client_delays_s.append(first.granted_at - max(served_at, first.requested_at))
        result.requests.append(
            sum(max(fault_at, first.requested_at) < at <= first.granted_at for at in requests)
        )
