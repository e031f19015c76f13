"""Allocate a triad's state directory, ports and credentials, and start and reset its nodes.

Resources are released in reverse order, even after an error.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

from fakeserver.backends.credentials import generate_credentials
from fakeserver.backends.fork_server import shared_fork_server
from fakeserver.backends.in_process_node import InProcessNode
from fakeserver.backends.interpreter import find_interpreter, require_packages
from fakeserver.backends.parent_death import NEEDS_REAPER, OrphanReaper, SpawnerThread
from fakeserver.backends.subprocess_node import SubprocessNode
from fakeserver.backends.triad_config import TriadConfig
from fakeserver.http.ports import ReservedPort
from fakeserver.model.config import NodeSettings
from fakeserver.model.errors import FakeTriadError
from fakeserver.runtime.clock import now_s
from fakeserver.runtime.storage import open_storage, read_cluster_id
from palserver.model.roles import ROLES

NodeBackend = SubprocessNode | InProcessNode

QUORUM = 2
# Must be below COMMAND_TIMEOUT_S. A failover takes 0.4 s with the default heartbeat.
SETTLE_TIMEOUT_S = 8.0


class TriadLauncher:
    """Starts the three nodes and owns their resources. ``close`` kills them, even if frozen.

    The keyword arguments are the same as for ``FakeTriad``.
    """

    def __init__(
        self,
        config: TriadConfig,
        *,
        state_dir: str | os.PathLike[str] | None,
        in_process: bool,
        signed: bool,
        tls: bool,
        access_key: str = "",
    ) -> None:
        require_packages()
        self._owner_pid = os.getpid()
        with ExitStack() as stack:
            self.state_dir = _prepare_state_dir(state_dir, stack)
            ports: list[ReservedPort] = []
            for address in config.addresses:
                # Nodes that share a host must not pick each other's port from the default range.
                taken = {*config.addresses, *(port.address for port in ports)}
                ports.append(stack.enter_context(closing(ReservedPort(*address, taken))))
            create_node = (_in_process_factory if in_process else _subprocess_factory)(stack)
            stored_ids = (read_cluster_id(self.state_dir / role) for role in ROLES)
            shared_settings = {
                "triad": tuple(port.address for port in ports),
                "cluster": next(filter(None, stored_ids), None) or uuid.uuid4().hex,
                "is_persistent": state_dir is not None,
            }
            hosts = [port.address[0] for port in ports]
            license_files = [
                settings.get("license_file") for settings in config.role_settings.values()
            ]
            self.credentials = generate_credentials(
                self.state_dir,
                hosts,
                features=config.features,
                is_signed=signed,
                has_tls=tls,
                access_key=access_key,
                license_files={str(path) for path in license_files if path},
            )
            self.processes: list[NodeBackend] = []
            for role, port, credentials in zip(ROLES, ports, self.credentials.nodes, strict=True):
                node_dir = str(self.state_dir / role)
                settings = config.build_node_settings(
                    role=role, folder=node_dir, credentials=credentials, **shared_settings
                )
                self.processes.append(create_node(settings, port))
            stack.callback(self._kill_all)
            self._stack = stack.pop_all()

    def start(self, roles: Sequence[str]) -> None:
        """Start the nodes with these roles, and wait until they accept requests."""
        by_role = {process.settings.role: process for process in self.processes}
        nodes = [by_role[role] for role in roles]
        # Without a fork server, startup is slow enough that the other two nodes could elect a
        # master before the first one is up. So start that node ahead of them.
        starts_slowly = nodes and not nodes[0].is_in_process and shared_fork_server() is None
        groups = [nodes[:1], nodes[1:]] if starts_slowly else [nodes]
        for group in groups:
            for node in group:
                node.launch()
            for node in group:
                node.wait_ready()

    def reset(self, roles: Sequence[str]) -> float:
        """Wipe the state of all nodes, after starting any in ``roles`` that are down.

        The nodes restart in an election term higher than any before. If two or more are running,
        this blocks until they have a master.

        Returns:
            A timestamp that separates the events before the reset from those after it.
        """
        stopped = [process.settings.role for process in self.processes if not process.is_running]
        self.start([role for role in stopped if role in roles])
        running = [process for process in self.processes if process.is_running]
        down = [process for process in self.processes if process not in running]
        # Suspend all nodes before resetting any, or the old master could replicate its old data.
        responses = _execute_all([(process, "suspend", {}) for process in running])
        terms = [response["term"] for response in responses]
        reset_at_s = now_s()
        term = max([0, *terms, *map(_read_stored_term, down)]) + 1
        for process in down:
            _reset_stored_state(process.settings, term)
        self._restart_election(running, term)
        return reset_at_s

    def _restart_election(self, nodes: Sequence[NodeBackend], term: int) -> None:
        """Restart suspended nodes in a new election term, and wait for a master, given a quorum.

        Tests expect the primary to win, as on a first start, so the secondary's vote is delayed.
        """
        primary = next((node for node in nodes if node.settings.role == "primary"), None)
        delays_s = {"secondary": primary.settings.heartbeat_s if primary else 0.0}
        commands = [
            (node, "reset", {"term": term, "vote_delay_s": delays_s.get(node.settings.role, 0.0)})
            for node in nodes
        ]
        # Reset the primary last, so that its peers are ready to vote. In-process nodes do not need
        # this, because they execute commands before reading any messages.
        if primary and not primary.is_in_process:
            primary_command, *peer_commands = commands
            _execute_all(peer_commands)
            commands = [primary_command]
        if len(nodes) >= QUORUM:
            # "settle" waits for the election. Nodes execute commands in order, so send it now.
            commands += [(node, "settle", {"limit_s": SETTLE_TIMEOUT_S}) for node in nodes]
        if not all(response.get("settled", True) for response in _execute_all(commands)):
            raise FakeTriadError(f"No master was elected within {SETTLE_TIMEOUT_S:g} s of a reset.")

    def wait_settled(self, timeout_s: float) -> bool:
        """Wait for every running node to become master or standby. Return False on timeout."""
        nodes = [node for node in self.processes if node.is_running and not node.is_paused]
        commands = [(node, "settle", {"limit_s": timeout_s}) for node in nodes]
        try:
            return all(response["settled"] for response in _execute_all(commands))
        except FakeTriadError:  # A node has exited or is not responding.
            return False

    def close(self) -> None:
        """Kill the nodes and release their resources. Does nothing in a forked process."""
        if os.getpid() == self._owner_pid:
            self._stack.close()

    def _kill_all(self) -> None:
        for process in self.processes:
            process.kill_nowait()
        for process in self.processes:
            process.kill()


def _execute_all(
    commands: Sequence[tuple[NodeBackend, str, Mapping[str, object]]],
) -> list[dict[str, Any]]:
    """Run commands on several nodes concurrently, and return the responses in order."""
    sent = [(process, process.send(name, **arguments)) for process, name, arguments in commands]
    # Wait for the last node first. By then, the other responses have usually arrived.
    return [process.receive(command_id) for process, command_id in reversed(sent)][::-1]


def _read_stored_term(process: NodeBackend) -> int:
    with closing(open_storage(process.settings)) as disk:
        disk.load()
        return disk.term


def _reset_stored_state(settings: NodeSettings, term: int) -> None:
    """Reset a stopped node on disk, so that it restarts in ``term`` with no leases."""
    with closing(open_storage(settings)) as disk:
        disk.load()
        disk.open_log(is_new=True)
        disk.save_ballot(disk.ballot_after_reset(term))


def _prepare_state_dir(path: str | os.PathLike[str] | None, stack: ExitStack) -> Path:
    """Create the state directory at ``path``, or a temporary one that ``stack`` will delete."""
    if path is None:
        temporary = tempfile.mkdtemp(prefix="fakeserver-")
        stack.callback(shutil.rmtree, temporary, ignore_errors=True)
        return Path(temporary)
    state_dir = Path(path).resolve()
    try:
        state_dir.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        reason = error.strerror or error
        raise FakeTriadError(f"Cannot create the state directory {state_dir}: {reason}.") from error
    return state_dir


def _subprocess_factory(stack: ExitStack) -> Callable[[NodeSettings, ReservedPort], NodeBackend]:
    find_interpreter()  # Fail early if there is none.
    spawner = stack.enter_context(closing(SpawnerThread()))
    reaper = stack.enter_context(closing(OrphanReaper())) if NEEDS_REAPER else None
    return partial(SubprocessNode, spawner=spawner, reaper=reaper, fork_server=shared_fork_server)


def _in_process_factory(stack: ExitStack) -> Callable[[NodeSettings, ReservedPort], NodeBackend]:
    """Return a function that creates nodes inside this process."""
    from fakeserver.backends.loop_scheduler import LoopScheduler

    scheduler = stack.enter_context(closing(LoopScheduler()))
    scheduler.start()
    return partial(InProcessNode, scheduler=scheduler)
