"""A node's recovery from a full disk or a reset, with a real driver and no peers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from fakeserver.model.config import NodeSettings
from fakeserver.model.events import Tick
from fakeserver.model.peer_messages import VoteRequest, VoteResponse
from fakeserver.runtime.driver import StateMachineDriver
from fakeserver.runtime.journal import read_entries
from fakeserver.runtime.node_runtime import NodeLifecycleManager
from fakeserver.runtime.storage import NodeStorage
from palserver.model.roles import Role
from palserver.wire import codec

VOTE_REQUEST = VoteRequest(
    sender=Role.PRIMARY, cluster="c", term=0, asked_term=1, has_history=False
)


def run_node(
    state_dir: Path, scenario: Callable[[NodeLifecycleManager, StateMachineDriver], Awaitable[None]]
) -> None:
    """Start a tertiary, run ``scenario`` with it, and stop it."""
    settings = NodeSettings(
        role="tertiary",
        triad=tuple(("127.0.0.1", port) for port in (1, 2, 3)),  # no node listens there
        cluster="c",
        features={"X": 5},
        heartbeat_s=0.1,
        ttl_s=1.0,
        primary_is_master=True,
        folder=str(state_dir),
        fsync=False,
        software="test",
    )

    async def start_node_and_run_scenario() -> None:
        storage = NodeStorage(state_dir, cluster="c", boot="b", fsync=False)
        runtime = NodeLifecycleManager(settings, storage)
        driver = runtime.driver
        # Give the state machine its first timer event.
        driver.handle(Tick())
        try:
            await scenario(runtime, driver)
        finally:
            runtime.close()
            await driver.close()

    asyncio.run(start_node_and_run_scenario())


def test_node_with_full_disk_does_not_vote_until_space_is_freed(
    tmp_path: Path,
) -> None:
    """A vote must be persisted before it is sent."""

    async def request_vote_before_and_after_freeing_disk(
        runtime: NodeLifecycleManager, driver: StateMachineDriver
    ) -> None:
        initial_incarnation = driver.status()["incarnation"]

        # A node that cannot persist its vote refuses the request, and goes out of service.
        runtime.disk.is_full = True
        with pytest.raises(codec.Refused):
            driver.handle_peer_request(VOTE_REQUEST)
        status = driver.status()
        assert status["state"] == "no_quorum"
        assert status["term"] == 0
        assert status["quorum"] is False
        assert "disk is full (No space left on device)" in str(status["detail"])
        runtime.try_resume_after_disk_full()  # the disk is still full
        assert driver.status()["state"] == "no_quorum"

        # The node restarts from its stored state, which increments its incarnation number.
        runtime.disk.is_full = False
        runtime.try_resume_after_disk_full()
        assert driver.status()["state"] == "starting"
        assert driver.status()["incarnation"] == int(str(initial_incarnation)) + 1
        response = driver.handle_peer_request(VOTE_REQUEST)
        assert isinstance(response, VoteResponse)
        assert response.granted
        assert runtime.disk.ballot is not None
        assert runtime.disk.ballot.voted_for is Role.PRIMARY
        assert not driver._halted.done()

    run_node(tmp_path, request_vote_before_and_after_freeing_disk)
    names = [entry.name for entry in read_entries(tmp_path, node="tertiary")]
    assert [name for name in names if name.startswith("disk")] == ["disk_full", "disk_has_room"]


def test_reset_node_votes_only_in_terms_above_its_reset_term(tmp_path: Path) -> None:
    """Resetting a fake triad suspends each node, then restarts it empty in a given term."""

    async def request_votes_during_and_after_reset(
        runtime: NodeLifecycleManager, driver: StateMachineDriver
    ) -> None:
        runtime.suspend("The triad is being reset.")
        with pytest.raises(codec.Refused):
            driver.handle_peer_request(VOTE_REQUEST)

        # After a reset to term 7, only an election for a later term gets the vote.
        runtime.restart(7, vote_delay_s=0.0)
        assert driver.status()["term"] == 7
        for term, is_granted in ((1, False), (7, False), (8, True)):
            response = driver.handle_peer_request(
                VoteRequest(
                    sender=Role.PRIMARY, cluster="c", term=7, asked_term=term, has_history=True
                )
            )
            assert isinstance(response, VoteResponse)
            assert response.granted is is_granted

    run_node(tmp_path, request_votes_during_and_after_reset)
