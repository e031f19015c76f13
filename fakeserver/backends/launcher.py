"""Set up what three nodes need: a folder, ports and a way to start them.

Everything is released in reverse order, even after an error.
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
# Below the timeout of a command. A failover at the default heartbeat takes 0.4 s.
SETTLE_TIMEOUT_S = 8.0


class TriadLauncher:
    """Three nodes, not started yet. ``close`` kills all that run, even frozen ones.

    The keyword arguments are those of ``FakeTriad``.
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
            ports = [
                stack.enter_context(closing(ReservedPort(*address))) for address in config.addresses
            ]
            make = (_in_process_factory if in_process else _subprocess_factory)(stack)
            found = (read_cluster_id(self.state_dir / role) for role in ROLES)
            common = {
                "triad": tuple(port.address for port in ports),
                "cluster": next((each for each in found if each), None) or uuid.uuid4().hex,
                "is_persistent": state_dir is not None,
            }
            hosts = [port.address[0] for port in ports]
            files = [own.get("license_file") for own in config.role_settings.values()]
            self.credentials = generate_credentials(
                self.state_dir,
                hosts,
                features=config.features,
                is_signed=signed,
                has_tls=tls,
                access_key=access_key,
                license_files={str(path) for path in files if path},
            )
            self.processes: list[NodeBackend] = []
            for role, port, own in zip(ROLES, ports, self.credentials.nodes, strict=True):
                folder = str(self.state_dir / role)
                settings = config.build_node_settings(
                    role=role, folder=folder, credentials=own, **common
                )
                self.processes.append(make(settings, port))
            stack.callback(self._kill_all)
            self._stack = stack.pop_all()

    def start(self, roles: Sequence[str]) -> None:
        """Start the nodes of these roles, and wait until each of them answers."""
        by_role = {process.settings.role: process for process in self.processes}
        nodes = [by_role[role] for role in roles]
        # A new interpreter may start so slowly that the others elect the secondary meanwhile.
        is_slow = nodes and not nodes[0].is_in_process and shared_fork_server() is None
        for group in (nodes[:1], nodes[1:]) if is_slow else (nodes,):
            for node in group:
                node.launch()
            for node in group:
                node.wait_ready()

    def reset(self, roles: Sequence[str]) -> float:
        """Reset all nodes, after starting those of ``roles`` that are down.

        All nodes restart with an empty state, in a term above all earlier ones. On return, one node
        serves and the others follow it, if two or more run. As on a first start, the primary serves
        (T3).

        Returns:
            A time of the common clock after the last old event and before the first new one.
        """
        stopped = [each.settings.role for each in self.processes if not each.is_running]
        self.start([role for role in stopped if role in roles])
        up = [process for process in self.processes if process.is_running]
        down = [process for process in self.processes if process not in up]
        # Suspend all nodes before resetting any, or an old master could restore the old table.
        terms = [
            each["term"] for each in _execute_all([(process, "suspend", {}) for process in up])
        ]
        between_s = now_s()
        term = max([0, *terms, *map(_read_stored_term, down)]) + 1
        for process in down:
            _reset_stored_state(process.settings, term)
        primary = [process for process in up if process.settings.role == "primary"]
        # The secondary votes later, so that the primary is elected, as on a first start (T3).
        delay_s = {"secondary": self.processes[0].settings.heartbeat_s if primary else 0.0}
        resets = [
            (each, "reset", {"term": term, "vote_delay_s": delay_s.get(each.settings.role, 0.0)})
            for each in up
        ]
        # The primary is reset last, so that the others can answer it. Nodes inside this process
        # execute the command before they read any message.
        if primary and not primary[0].is_in_process:
            _execute_all(resets[1:])
            del resets[1:]
        settle = [(process, "settle", {"limit_s": SETTLE_TIMEOUT_S}) for process in up]
        # These can be sent together, because each node executes its commands in order.
        answers = _execute_all([*resets, *(settle if len(up) >= QUORUM else ())])
        if not all(answer.get("settled", True) for answer in answers):
            raise FakeTriadError(f"No master was elected within {SETTLE_TIMEOUT_S:g} s of a reset.")
        return between_s

    def wait_settled(self, timeout_s: float) -> bool:
        """Return whether each running node serves or follows within ``limit_s`` seconds."""
        up = [process for process in self.processes if process.is_running and not process.is_paused]
        settle = [(process, "settle", {"limit_s": timeout_s}) for process in up]
        try:
            return all(answer["settled"] for answer in _execute_all(settle))
        except FakeTriadError:  # a node has ended or does not reply
            return False

    def close(self) -> None:
        """Kill the nodes, and remove ports and temporary folders. Does nothing in a fork."""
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
    """Send commands to several nodes at once, and wait for all replies."""
    sent = [(process, process.send(name, **arguments)) for process, name, arguments in commands]
    # The last node replies last, so the other replies are there when it does.
    return [process.receive(number) for process, number in reversed(sent)][::-1]


def _read_stored_term(process: NodeBackend) -> int:
    with closing(open_storage(process.settings)) as disk:
        disk.load()
        return disk.term


def _reset_stored_state(settings: NodeSettings, term: int) -> None:
    """Prepare the state of a node that is down: the term of the reset, and no leases."""
    with closing(open_storage(settings)) as disk:
        disk.load()
        disk.open_log(is_new=True)
        disk.save_ballot(disk.ballot_after_reset(term))


def _prepare_state_dir(wanted: str | os.PathLike[str] | None, stack: ExitStack) -> Path:
    """Return a folder to keep, or a new one that is deleted with the triad."""
    if wanted is None:
        temporary = tempfile.mkdtemp(prefix="fakeserver-")
        stack.callback(shutil.rmtree, temporary, ignore_errors=True)
        return Path(temporary)
    folder = Path(wanted).resolve()
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        reason = error.strerror or error
        raise FakeTriadError(f"The state cannot be kept in {folder}: {reason}.") from error
    return folder


def _subprocess_factory(stack: ExitStack) -> Callable[[NodeSettings, ReservedPort], NodeBackend]:
    """Return a function that creates nodes in processes of their own."""
    find_interpreter()
    spawner = stack.enter_context(closing(SpawnerThread()))
    reaper = stack.enter_context(closing(OrphanReaper())) if NEEDS_REAPER else None
    return partial(SubprocessNode, spawner=spawner, reaper=reaper, fork_server=shared_fork_server)


def _in_process_factory(stack: ExitStack) -> Callable[[NodeSettings, ReservedPort], NodeBackend]:
    """Return a function that creates nodes inside this process."""
    from fakeserver.backends.loop_scheduler import LoopScheduler

    scheduler = stack.enter_context(closing(LoopScheduler()))
    scheduler.start()
    return partial(InProcessNode, scheduler=scheduler)
