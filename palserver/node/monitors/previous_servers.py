"""Keep asking the former servers of a state folder, and wait or warn while they serve.

`site.former_servers` has the rules, and `site.server_memory` says which servers are asked.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from palserver import clock
from palserver.config.changes.comparison import ConfigSummary
from palserver.config.changes.impact import ClientUsage, assess_change, format_blocked_reason
from palserver.config.files.loader import LoadedFiles
from palserver.config.split_brain.server_history import (
    ServerHistory,
    ServerIdentity,
    list_server_identities,
    read_server_history,
    write_server_history,
)
from palserver.config.split_brain.startup_gate import (
    PreviousServerGroups,
    ServerStatus,
    StartupGate,
    classify_previous_servers,
    is_in_triad_with_local_server,
)
from palserver.model.alerts import Alert, abbreviate_names
from palserver.model.timing import HOUR_S
from palserver.node.monitors.state_inspection import recall_servers
from palserver.node.node import ServerNode
from palserver.store.seat_file import MAX_CLOCK_TERM

ASK_S = 1.0
ASK_RARELY_S = 10.0
"""The pause between two questions once no former server has been seen for an hour."""

FORCE_IGNORED = (
    "--force does not end the wait: the license of the other triad names this server, so both have"
    " the same seats."
)

log = logging.getLogger("palserver")


class FormerWatch:
    """Holds a server back from its start until the former servers that it awaits were asked.

    Attributes:
        memory: What the state folder remembers.
        has_asked: Set when it is known whether the server may begin.
    """

    def __init__(self, node: ServerNode, memory: ServerHistory) -> None:
        self._node = node
        self._hold = StartupGate(memory, clock.elapsed_s())
        self._seen_at = clock.elapsed_s()
        self._answers: Sequence[ServerStatus] = ()
        self.memory = ServerHistory()
        self._overtaken: dict[str, int] = {}
        self.has_asked = asyncio.Event()
        self._remember(memory)
        node.on_state_change = self._note_state
        if memory.awaited:
            names = abbreviate_names(sorted(memory.awaited))
            node.set_suspension(
                f"This server first asks whether its seats are still served by {names}."
            )
        else:
            self.has_asked.set()

    async def watch(self) -> None:
        """Ask again and again, until cancelled."""
        while True:
            await self.look()
            is_quiet = self.memory.former and clock.elapsed_s() > self._seen_at + HOUR_S
            await asyncio.sleep(ASK_RARELY_S if is_quiet else ASK_S)

    async def look(self) -> None:
        """Ask once, and act on the answers."""
        # The triad must go beyond this term also after a restart, or running programs refuse it.
        if (term := self._node.store.view().standalone_term) > self.memory.term:
            self._remember(replace(self.memory, term=term))
        if self.memory.former:
            self._follow(await _ask_former(self.memory, self._node.files))

    async def try_files(self, files: LoadedFiles, *, asks_again: bool) -> PreviousServerGroups:
        """Return what the former servers would mean for this server with other files.

        Unless it ``asks_again``, the latest answers are used if the same servers would be asked.
        """
        memory = self._with_files(files)
        is_known = memory.former.keys() == self.memory.former.keys() and not asks_again
        answers = self._answers if is_known else await _ask_former(memory, files)
        return classify_previous_servers(self._own_status(files), memory, answers)

    def adopt(self, files: LoadedFiles, *, is_forced: bool) -> list[str]:
        """Note that a reread has put these files in force, and return any warning for its result.

        With ``is_forced``, the administrator says that the servers for which this one holds back
        have licenses of their own. That cannot be true of a triad whose license names this server.
        It also dismisses the warning about former servers that serve beside this one.
        """
        memory = self._with_files(files)
        if memory.lines != self.memory.lines:
            self._seen_at = clock.elapsed_s()
        warnings = []
        if is_forced:
            for each in self._hold.previous_servers.competing:
                log.warning("Forced: the warning about %s is dismissed.", each.node)
                memory = replace(memory, dismissed=memory.dismissed | {each.address})
        if is_forced and (held := self._hold.blocked_by):
            own = [each for each in held if not is_in_triad_with_local_server(memory, each)]
            for each in own:
                log.warning("Forced: %s counts as a server with a license of its own.", each.node)
            memory = memory.without_servers([each.address for each in own])
            if len(own) < len(held):
                log.warning("%s", FORCE_IGNORED)
                warnings.append(FORCE_IGNORED)
        self._remember(memory)
        if self.has_asked.is_set():
            self._follow(self._answers)
        return warnings

    def _with_files(self, files: LoadedFiles) -> ServerHistory:
        lines = list_server_identities(files.license.servers, files.server)
        # A reread does not move the server to the new host or port of its own line.
        lines[0] = lines[0]._replace(address=self.memory.lines[0].address)
        memory = self.memory.with_current_servers(lines, clock.wall_s())
        view = self._node.store.view()
        has_changed = memory is not self.memory
        return replace(memory, cluster=view.cluster) if has_changed and view.term else memory

    def _own_status(self, files: LoadedFiles) -> ServerStatus:
        node = self._node
        return replace(
            _status_of(files),
            node=node.name.lower(),
            incarnation=node.incarnation,
            cluster=node.store.view().cluster,
        )

    def _note_state(self) -> None:
        """End all waits as soon as this server is in production, before it grants a seat."""
        if self.memory.awaited and self._node.is_in_production():
            self._remember(self.memory.with_waits_cleared())
            self._follow(self._answers)

    def _follow(self, answers: Sequence[ServerStatus]) -> None:
        node = self._node
        # A reread may have changed the former servers while they were asked.
        self._answers = [each for each in answers if each.address in self.memory.former]
        own = self._own_status(node.files)
        memory = self._hold.update(own, self.memory, self._answers, clock.elapsed_s())
        others = self._hold.previous_servers
        running = others.running
        memory = memory.with_last_seen([each.address for each in running], clock.wall_s())
        newer = [each for each in running if memory.term < each.term <= 2 * MAX_CLOCK_TERM]
        self._remember(replace(memory, term=max([memory.term, *(each.term for each in newer)])))
        for each in newer:
            self._overtake(each)
        if running:
            self._seen_at = clock.elapsed_s()
        cause = format_blocked_reason(self._hold.blocked_by)
        texts = [cause] if cause else []
        if running and not cause:
            served = ConfigSummary.from_files(node.files)
            texts = assess_change(None, served, ClientUsage(), others, clock.wall_s()).warnings
        node.alerts_by_source["former"] = [Alert(kind="triad", text=text) for text in texts]
        node.set_suspension(cause)
        self.has_asked.set()

    def _overtake(self, other: ServerStatus) -> None:
        """Make a single server begin a term above that of a former server, if necessary.

        Clients that have seen the other server's term reject a master with a lower one, and trust
        neither of two masters with the same term.
        """
        master = self._node.master
        if not master or master.is_read_only or self._node.files.license.is_triad:
            return
        is_ahead = other.term > master.term or (other.is_master and other.term == master.term)
        # Two single servers that are each other's former server would outbid each other forever.
        is_repeated = (
            len(other.triad) == 1 and self._overtaken.get(other.address) == other.incarnation
        )
        if is_ahead and not is_repeated:
            self._overtaken[other.address] = other.incarnation
            master.step_down()

    def _remember(self, memory: ServerHistory) -> None:
        if memory != self.memory:
            self.memory = memory
            write_server_history(self._node.settings.state_dir, memory)
        self._node.yields_to = self._hold.defers_to


def ask_before_start(folder: Path, files: LoadedFiles, *, is_running: bool) -> PreviousServerGroups:
    """Return what a start with these files would hear from the former servers. Blocks.

    If a server ``is_running`` with this folder, its own answer does not count: it stops first.
    """
    memory = recall_servers(folder, files, clock.wall_s())
    answers = asyncio.run(_ask_former(memory, files))
    if is_running and (own := read_server_history(folder).own_addresses[-1:]):
        answers = [each for each in answers if each.address not in own]
    elif is_running:
        # Up to 0.5.0 a server has not noted its address, so any single server may be that one.
        answers = [each for each in answers if len(each.triad) > 1]
    return classify_previous_servers(_status_of(files), memory, answers)


def _status_of(files: LoadedFiles) -> ServerStatus:
    """Return the status of a server that would start with these files."""
    triad = [ServerIdentity.from_server_line(each).address for each in files.license.servers]
    return ServerStatus(
        node=ServerIdentity.from_server_line(files.server).address,
        triad=triad,
        features=files.features.keys(),
    )


async def _ask_former(memory: ServerHistory, files: LoadedFiles) -> list[ServerStatus]:
    """Return the answers of the former servers."""
    if not memory.former:
        return []
    # Most single servers have no former servers, and need not load an HTTP client.
    from palserver.config.split_brain.status_probe import probe_servers

    return await probe_servers(memory.former, has_tls=files.tls is not None)
