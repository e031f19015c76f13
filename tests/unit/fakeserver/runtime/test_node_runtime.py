"""A node with a full disk, and a reset node (F, E7), with a real driver and no peers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from fakeserver.model.config import NodeSettings
from fakeserver.model.events import SaveBallot, Tick
from fakeserver.model.peer_messages import VoteRequest, VoteResponse
from fakeserver.runtime.driver import StateMachineDriver
from fakeserver.runtime.journal import read_entries
from fakeserver.runtime.node_runtime import NodeLifecycleManager
from fakeserver.runtime.storage import NodeStorage
from palserver.model.roles import Role
from palserver.wire import codec

VOTE = VoteRequest(sender=Role.PRIMARY, cluster="c", term=0, asked_term=1, has_history=False)


def run_node(
    folder: Path, scenario: Callable[[NodeLifecycleManager, StateMachineDriver], Awaitable[None]]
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
        folder=str(folder),
        fsync=False,
        software="test",
    )

    async def main() -> None:
        disk = NodeStorage(folder, cluster="c", boot="b", fsync=False)
        runtime = NodeLifecycleManager(settings, disk)
        driver = runtime.driver
        driver.handle(Tick())
        try:
            await scenario(runtime, driver)
        finally:
            runtime.close()
            await driver.close()

    asyncio.run(main())


def test_on_a_full_disk_a_node_does_not_vote_and_waits_for_room(
    tmp_path: Path,
) -> None:
    """E1, E7, F: effects that depend on the write are dropped, and the node reports the reason.

    When there is room, it continues from the stored state, with the next incarnation.
    """

    async def scenario(runtime: NodeLifecycleManager, driver: StateMachineDriver) -> None:
        before = driver.status()["incarnation"]
        runtime.disk.is_full = True
        with pytest.raises(codec.Refused):
            driver.handle_peer_request(VOTE)
        status = driver.status()
        assert status["state"] == "no_quorum"
        assert status["term"] == 0
        assert status["quorum"] is False
        assert "disk is full (No space left on device)" in str(status["detail"])
        runtime.try_resume_after_disk_full()  # the disk is still full
        assert driver.status()["state"] == "no_quorum"
        runtime.disk.is_full = False
        runtime.try_resume_after_disk_full()
        assert driver.status()["state"] == "starting"
        assert driver.status()["incarnation"] == int(str(before)) + 1
        reply = driver.handle_peer_request(VOTE)
        assert isinstance(reply, VoteResponse)
        assert reply.granted
        assert runtime.disk.ballot is not None
        assert runtime.disk.ballot.voted_for is Role.PRIMARY
        assert not driver._halted.done()

    run_node(tmp_path, scenario)
    names = [entry.name for entry in read_entries(tmp_path, node="tertiary")]
    assert [name for name in names if name.startswith("disk")] == ["disk_full", "disk_has_room"]


@pytest.mark.parametrize("cluster", ["c", "c" * 600])
def test_a_temporary_ballot_is_overwritten_and_loaded(tmp_path: Path, cluster: str) -> None:
    """E7: the newest ballot is loaded, longer or shorter, and so is the rewritten table."""
    disk = NodeStorage(tmp_path, cluster=cluster, boot="b", fsync=False, is_persistent=False)
    disk.load()
    for term, role in ((9_999, Role.SECONDARY), (10_000, None), (3, Role.PRIMARY)):
        disk.save_ballot(SaveBallot(cluster=cluster, term=term, voted_for=role, incarnation=1))
        disk.open_log()
    disk.close()
    again = NodeStorage(tmp_path, cluster=cluster, boot="b", fsync=False, is_persistent=False)
    image = again.load()
    again.close()
    assert image.ballot is not None
    assert image.ballot.term == 3
    assert image.ballot.voted_for == Role.PRIMARY
    assert image.may_lack_records is False


def test_a_reset_node_knows_only_the_term(tmp_path: Path) -> None:
    """It votes at once in a higher term, and never in its own or a lower one."""

    async def scenario(runtime: NodeLifecycleManager, driver: StateMachineDriver) -> None:
        runtime.suspend("The triad is being reset.")
        with pytest.raises(codec.Refused):
            driver.handle_peer_request(VOTE)
        runtime.restart(7, vote_delay_s=0.0)
        assert driver.status()["term"] == 7
        for term, is_granted in ((1, False), (7, False), (8, True)):
            reply = driver.handle_peer_request(
                VoteRequest(
                    sender=Role.PRIMARY, cluster="c", term=7, asked_term=term, has_history=True
                )
            )
            assert isinstance(reply, VoteResponse)
            assert reply.granted is is_granted

    run_node(tmp_path, scenario)
