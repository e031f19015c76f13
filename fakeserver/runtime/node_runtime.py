"""The parts of a node that outlive a reset: its disk, its logs, its license and options files."""

from __future__ import annotations

import asyncio
import errno
import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from fakeserver.model import events
from fakeserver.model.config import NodeSettings
from fakeserver.model.errors import EXIT_REJECTED
from fakeserver.node.inactive import InactiveNode
from fakeserver.node.node import NodeStateMachine
from fakeserver.runtime.authentication import create_peer_tls_context
from fakeserver.runtime.clock import now_s
from fakeserver.runtime.driver import NodeDriver
from fakeserver.runtime.journal import NodeLogWriter
from fakeserver.runtime.license_source import read_license, read_options
from fakeserver.runtime.state_lines import InvalidStateError
from fakeserver.runtime.storage import NodeStorage
from palserver.model.requests import ClientCall, Status
from palserver.model.roles import Role
from palserver.wire import codec

DISK_CHECK_INTERVAL_S = 0.5  # time between checks whether a full disk has room again


class NodeRuntime:
    """A node, its disk and its files, across resets in the same process."""

    def __init__(self, settings: NodeSettings, disk: NodeStorage) -> None:
        """Load the state and the license of the node, and create its driver.

        Raises:
            StateRefused: the stored state does not belong to this node.
            LicenseFileError: the license file or the options file is refused (T12).
        """
        self.disk = disk
        self.settings = settings
        self._license = read_license(settings)
        self._config = replace(self._license.config, options=read_options(settings.options_file))
        self.node = NodeStateMachine(self._config, disk.load(), now_s())
        self._is_full = self._is_known_full = False
        self._next_check: asyncio.TimerHandle | None = None
        self._recorder = NodeLogWriter(Path(settings.folder), daemon=self._license.daemon)
        peers = dict(zip(Role, settings.triad, strict=True))
        del peers[Role(settings.role)]
        self.driver = NodeDriver(
            self.node,
            disk=disk,
            recorder=self._recorder,
            peers=peers,
            peer_timeout_s=settings.failover_s,
            peer_secret=settings.credentials.secret,
            peer_tls=create_peer_tls_context(settings),
        )
        self.driver.on_disk_full = self._wait_for_room

    def close(self) -> None:
        """Stop checking the disk for room."""
        if self._next_check is not None:
            self._next_check.cancel()

    def suspend(self, why: str) -> None:
        """Take no part in the triad any more, and answer every request with ``why``."""
        refused = codec.Refused(why, name="no-quorum")
        # Only the stored term counts.
        status = self._last_status() | {"term": self.disk.term}
        self.driver.replace_node(
            InactiveNode(status, why, retry_s=self.settings.heartbeat_s), refused
        )

    def restart(self, term: int, *, vote_delay_s: float) -> None:
        """Restart with an empty state in ``term``: no seat taken, no checkout returned.

        The node votes ``vote_delay_s`` seconds from now, not E after a start (E2). All three nodes
        are inactive at this point, so there is no master that it could have heard.
        """
        ballot = self.disk.ballot_after_reset(term)
        self._is_full = self._is_known_full = False
        since_s = self.settings.failover_s - vote_delay_s
        self._continue_with(events.DiskImage(ballot=ballot, is_reset=True), since_s=since_s)

    def reload_options(self) -> None:
        """Read the options file again (G7).

        Raises LicenseFileError if the file cannot be read. The previous options stay in force.
        """
        options = read_options(self.settings.options_file)
        if options is not None:
            self._config = replace(self._config, options=options)
            self.driver.handle(events.ReloadOptions(options=options))
            self.record_options("reread")

    def record_start(self) -> None:
        """Record the start, the files that were read, and a mismatch of SERVER lines (T11)."""
        self.driver.write_journal("started", {"pid": os.getpid()})
        if self._license.facts:
            self.driver.write_journal("license", self._license.facts)
        self.record_options("options")
        if self.settings.has_order_mismatch:
            from fakeserver.model.license_files import MISMATCH_LINES

            for text in MISMATCH_LINES:
                self._recorder.debug(text)

    def record_options(self, name: str) -> None:
        """Record the options and their errors in the journal. Lines with errors are ignored."""
        options = self._config.options
        if options is not None:
            from palclient.licenses.enforcement import check_options_enforced

            problems = options.problems + check_options_enforced(options, self._license.file)
            facts = {
                "file": options.path,
                "rules": len(options.rules),
                "problems": [str(problem) for problem in problems],
            }
            self.driver.write_journal(name, facts)

    def try_resume_after_disk_full(self) -> None:
        """After a full disk, load the state and restart if there is room, else check later."""
        if not self._is_full:
            return
        self.disk.close()
        try:
            image = self.disk.load()
        except InvalidStateError as refused:
            self.driver.halt(str(refused), EXIT_REJECTED)
        else:
            self._is_full = False
            self._continue_with(image, since_s=0.0)
            if not self._is_full:
                self._is_known_full = False
                self._note("disk_has_room", "")

    def set_disk_full(self, is_full: bool) -> None:  # noqa: FBT001 - a callback with one argument
        """Fill the disk or free it (F). This takes effect at once, not at the next write."""
        self.disk.is_full = is_full
        if not is_full:
            self.try_resume_after_disk_full()
        elif not self._is_full:
            self._wait_for_room(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))

    def _wait_for_room(self, error: OSError) -> None:
        self._is_full = True
        reason = os.strerror(error.errno or errno.ENOSPC)
        self.suspend(
            f"The disk of this node is full ({reason}); it grants nothing until it can write."
        )
        if not self._is_known_full:
            self._is_known_full = True
            self._note("disk_full", str(error))
        self._next_check = asyncio.get_running_loop().call_later(
            DISK_CHECK_INTERVAL_S, self.try_resume_after_disk_full
        )

    def _note(self, name: str, error: str) -> None:
        with suppress(OSError):  # the journal may be on the full disk
            self.driver.write_journal(name, {"error": error} if error else {})

    def _continue_with(self, image: events.DiskImage, *, since_s: float) -> None:
        self.node = NodeStateMachine(self._config, image, self.driver.clock.now_s() - since_s)
        refused = codec.Refused("This node was reset; retry.", name="electing")
        self.driver.replace_node(self.node, refused)
        self.driver.handle(events.Tick())

    def _last_status(self) -> dict[str, object]:
        """Return the status of the node. Drop other effects, which may depend on a failed write."""
        effects = self.node.handle(ClientCall(token=0, request=Status()), self.driver.clock.now_s())
        answers = [effect for effect in effects if isinstance(effect, events.Answer)]
        return next(dict(answer.body) for answer in answers if answer.token == 0)
