"""A triad without random faults, for directed scenarios."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from palclient.errors import PalError
from tests.simulation.engine.clients import SimulatedClient
from tests.simulation.engine.history import FEATURE
from tests.simulation.fake_triad.history import FakeTriadSimulation
from tests.simulation.fake_triad.profiles import PROFILES, FakeTriadFaultProfile


class ScriptedTriadSimulation(FakeTriadSimulation):
    """A running triad without random faults, whose clients only act when a scenario says so."""

    def __init__(self, seed: int = 1, profile: FakeTriadFaultProfile = PROFILES["mixed"]) -> None:
        faultless = replace(
            profile, faults=0, loss_rate=0.0, duplicate_rate=0.0, slow_rate=0.0, drift=0.0
        )
        super().__init__(seed, faultless, keep_trace=True, use_codecs=True)
        for node in self.nodes:
            node.start()
        self.world.run_until(2.0)

    def checkout(
        self, client: SimulatedClient, count: int = 1, timeout_s: float = 8.0
    ) -> tuple[str, list[PalError | None]]:
        """Request seats and run past the timeout.

        Return the checkout ID and a list with its error, which is ``[None]`` on success.
        """
        errors: list[PalError | None] = []
        lease_id = client.checkout(
            FEATURE,
            count=count,
            timeout_s=timeout_s,
            wait_s=0.0,
            on_done=lambda _id, error: errors.append(error),
        )
        self.world.advance(timeout_s + 1)
        return lease_id, errors


def partition_candidates(history: ScriptedTriadSimulation, seconds: float) -> None:
    """Cut the link between the primary and secondary, allow lease losses, and advance time."""
    history.world.network.cut_links |= {("primary", "secondary"), ("secondary", "primary")}
    history.checks.allow_lease_loss()
    history.world.advance(seconds)


def send_steady_checkouts(history: ScriptedTriadSimulation, seconds: float) -> None:
    """Start four checkouts a second, each from the next client, so that a master has requests."""
    for number in range(int(4 * seconds)):
        client = history.clients[number % len(history.clients)]
        history.world.after(
            number / 4,
            partial(
                client.checkout, FEATURE, count=1, timeout_s=1.0, wait_s=0.0, on_done=ignore_result
            ),
        )
    history.world.advance(seconds)


def failed_checks(history: ScriptedTriadSimulation) -> tuple[str, ...]:
    """Return the names of the checkers that failed."""
    return tuple(sorted({violation.checker for violation in history.checks.violations}))


def ignore_result(_lease_id: str, _error: PalError | None) -> None:
    """Ignore the result of a checkout."""
