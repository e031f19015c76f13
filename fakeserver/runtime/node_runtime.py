"""The parts of a node that outlive a reset: its storage, logs, license and options."""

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
from fakeserver.node.inactive import OutOfServiceResponder
from fakeserver.node.node import NodeStateMachine
from fakeserver.runtime.authentication import create_peer_tls_context
from fakeserver.runtime.clock import now_s
from fakeserver.runtime.driver import StateMachineDriver
from fakeserver.runtime.journal import NodeLogWriter
from fakeserver.runtime.license_source import read_license, read_options
from fakeserver.runtime.state_lines import InvalidStateError
from fakeserver.runtime.storage import NodeStorage
from palserver.model.requests import ClientCall, Status
from palserver.model.roles import Role
from palserver.wire import codec

DISK_CHECK_INTERVAL_S = 0.5  # How often to retry after the disk has filled up.


class NodeLifecycleManager:
    """Owns a node's resources, and replaces its state machine after a reset or a full disk."""

    def __init__(self, settings: NodeSettings, disk: NodeStorage) -> None:
        """Load the node's license and stored state, and create the driver that performs its I/O.

        Raises:
            InvalidStateError: The stored state cannot be used by this node.
            LicenseFileError: The license file or options file is invalid.
        """
        self.disk = disk
        self.settings = settings
        self._license = read_license(settings)
        self._config = replace(self._license.config, options=read_options(settings.options_file))
        self.node = NodeStateMachine(self._config, disk.load(), now_s())
        self._is_waiting_for_space = self._has_logged_disk_full = False
        self._disk_check_timer: asyncio.TimerHandle | None = None
        self._log_writer = NodeLogWriter(Path(settings.folder), daemon=self._license.daemon)
        peers = dict(zip(Role, settings.triad, strict=True))
        del peers[Role(settings.role)]
        self.driver = StateMachineDriver(
            self.node,
            disk=disk,
            log_writer=self._log_writer,
            peers=peers,
            peer_timeout_s=settings.failover_s,
            peer_secret=settings.credentials.secret,
            peer_tls=create_peer_tls_context(settings),
        )
        self.driver.on_disk_full = self._on_disk_full

    def close(self) -> None:
        """Stop checking for free disk space."""
        if self._disk_check_timer is not None:
            self._disk_check_timer.cancel()

    def suspend(self, reason: str) -> None:
        """Stop participating in the triad, and reject client requests with ``reason``."""
        error = codec.Refused(reason, name="no-quorum")
        # Report the persisted term, because the one in memory may not have been written.
        status = self._read_status() | {"term": self.disk.term}
        self.driver.replace_node(
            OutOfServiceResponder(status, reason, retry_s=self.settings.heartbeat_s), error
        )

    def restart(self, term: int, *, vote_delay_s: float) -> None:
        """Restart with an empty seat table in ``term``, as part of resetting the whole cluster.

        The start time is backdated so that the node can vote after ``vote_delay_s``, instead of a
        full failover time. This is safe because all nodes are suspended, so there is no master.
        """
        ballot = self.disk.ballot_after_reset(term)
        self._is_waiting_for_space = self._has_logged_disk_full = False
        backdate_s = self.settings.failover_s - vote_delay_s
        self._restart_from(events.DiskImage(ballot=ballot, is_reset=True), backdate_s=backdate_s)

    def reload_options(self) -> None:
        """Reread the options file, and apply it to the running node.

        Raises LicenseFileError if the file cannot be read. The previous options then remain active.
        """
        options = read_options(self.settings.options_file)
        if options is not None:
            self._config = replace(self._config, options=options)
            self.driver.handle(events.ReloadOptions(options=options))
            self.record_options("reread")

    def record_start(self) -> None:
        """Log the startup and loaded files. Warn if the nodes disagree on the server order."""
        self.driver.write_journal("started", {"pid": os.getpid()})
        if self._license.facts:
            self.driver.write_journal("license", self._license.facts)
        self.record_options("options")
        if self.settings.has_order_mismatch:
            from fakeserver.model.license_files import MISMATCH_LINES

            for text in MISMATCH_LINES:
                self._log_writer.debug(text)

    def record_options(self, name: str) -> None:
        """Summarize the options file in the journal entry ``name``, including ignored lines."""
        options = self._config.options
        if options is not None:
            from palclient.licenses.options.checks import check_options
            from palclient.licenses.options.findings import list_diagnostics

            problems = list_diagnostics(check_options(options, self._license.file))
            facts = {
                "file": options.path,
                "rules": len(options.rules),
                "problems": [str(problem) for problem in problems],
            }
            self.driver.write_journal(name, facts)

    def try_resume_after_disk_full(self) -> None:
        """Try to restart from the stored state after a full disk has suspended the node."""
        if not self._is_waiting_for_space:
            return
        self.disk.close()
        try:
            image = self.disk.load()
        except InvalidStateError as error:
            self.driver.halt(str(error), EXIT_REJECTED)
        else:
            self._is_waiting_for_space = False
            # Restarting writes to disk. If that fails, `_on_disk_full` sets the flag again and
            # schedules another attempt.
            self._restart_from(image, backdate_s=0.0)
            if not self._is_waiting_for_space:
                self._has_logged_disk_full = False
                self._try_write_journal("disk_has_room", "")

    def set_disk_full(self, is_full: bool) -> None:  # noqa: FBT001 - a callback with one argument
        """Start or stop simulating a full disk, without waiting for the next write."""
        self.disk.is_full = is_full
        if not is_full:
            self.try_resume_after_disk_full()
        elif not self._is_waiting_for_space:
            self._on_disk_full(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))

    def _on_disk_full(self, error: OSError) -> None:
        """Suspend the node, since it cannot persist grants, and schedule an attempt to resume."""
        self._is_waiting_for_space = True
        reason = os.strerror(error.errno or errno.ENOSPC)
        self.suspend(
            f"This node's disk is full ({reason}). It cannot grant seats until space is freed."
        )
        if not self._has_logged_disk_full:
            self._has_logged_disk_full = True
            self._try_write_journal("disk_full", str(error))
        self._disk_check_timer = asyncio.get_running_loop().call_later(
            DISK_CHECK_INTERVAL_S, self.try_resume_after_disk_full
        )

    def _try_write_journal(self, name: str, error: str) -> None:
        with suppress(OSError):  # The journal may be on the full disk.
            self.driver.write_journal(name, {"error": error} if error else {})

    def _restart_from(self, image: events.DiskImage, *, backdate_s: float) -> None:
        self.node = NodeStateMachine(self._config, image, self.driver.clock.now_s() - backdate_s)
        error = codec.Refused("This node was reset; retry.", name="electing")
        self.driver.replace_node(self.node, error)
        self.driver.handle(events.Tick())

    def _read_status(self) -> dict[str, object]:
        """Return the node's status, discarding other effects, which may rely on a failed write."""
        effects = self.node.handle(ClientCall(token=0, request=Status()), self.driver.clock.now_s())
        responses = [effect for effect in effects if isinstance(effect, events.Answer)]
        return next(dict(response.body) for response in responses if response.token == 0)
