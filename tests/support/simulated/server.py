"""The real `LicenseServerNode` on SQLite, with real files and a virtual clock, but no sockets."""

import asyncio
import contextvars
import sqlite3
import uuid
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime

from palserver import clock
from palserver.config.files.loader import load_files
from palserver.config.host.license_lock import LicenseLock
from palserver.config.settings import Settings
from palserver.history.file import read_rows
from palserver.model.requests import Checkout, ClientCall, Renew, Return, Status
from palserver.process import _create_node
from palserver.state_dir.debug_log import DebugLog
from palserver.store.seat_file import SeatDatabase

HOUR_S = 3600.0
DAY_S = 86_400.0
START_S = datetime(2030, 3, 1, 12, tzinfo=UTC).timestamp()


class InlineCommitLoop(asyncio.SelectorEventLoop):
    """Commits seats without a thread, for which `SimulatedServer.advance` would not wait."""

    def run_in_executor(self, executor, func, *args):
        """Call a method of the seat database immediately, and anything else in a thread."""
        if not isinstance(getattr(func, "__self__", None), SeatDatabase):
            return super().run_in_executor(executor, func, *args)
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except sqlite3.Error as error:
            future.set_exception(error)
        return future


class SimulatedServer:
    """A single server for feature F, whose clock starts at noon UTC on 2030-03-01.

    Call `start` to run it. See `write_license` for the format of ``lines``.

    Attributes:
        true_time_s: The correct Unix time in the simulation.
        clock_offset_s: How far the server's wall clock is ahead of the correct time.
        license: The path of the license file.
        options: The path of the options file, which does not exist until a test writes it.
        last_response: The body of the most recent response.
    """

    def __init__(self, directory, *lines, ttl_s=120.0):
        """Write the license, and prepare an event loop whose context has a virtual clock."""
        self.true_time_s = START_S
        self.clock_offset_s = 0.0
        self._boot_time_s = START_S
        self.vendor = f"v{uuid.uuid4().hex[:9]}"
        self.license = directory / "license.dat"
        self.options = directory / f"{self.vendor}.opt"
        self.settings = Settings(license=self.license, state_dir=directory / "state", ttl=ttl_s)
        self.settings.state_dir.mkdir(parents=True)
        self.write_license(*lines)
        self.node = None
        self._runner = asyncio.Runner(loop_factory=InlineCommitLoop)
        self._context = contextvars.copy_context()
        virtual_clock = clock.Clock(self.wall_s, lambda: self.true_time_s - self._boot_time_s)
        self._context.run(clock.CLOCK_OVERRIDE.set, virtual_clock)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
        self._runner.close()

    def wall_s(self):
        """Return the Unix time on the server's wall clock, which may be wrong."""
        return self.true_time_s + self.clock_offset_s

    def run(self, coroutine):
        """Run a coroutine with the virtual clock."""
        # `Runner.run` swaps the SIGINT handler on each call, which costs as much as a tick.
        loop = self._runner.get_loop()
        return loop.run_until_complete(loop.create_task(coroutine, context=self._context))

    def call(self, function, *args, **kwargs):
        """Call a plain function on the event loop, with the virtual clock."""

        async def call():
            return function(*args, **kwargs)

        return self.run(call())

    def write_license(self, *lines):
        """Write a license file with one INCREMENT line of feature F per argument.

        Each gives the version, expiry date and seat count, such as ``1.0 permanent 5``.
        """
        header = f"SERVER 127.0.0.1 ANY 27000\nVENDOR {self.vendor}\n"
        increments = [
            f"INCREMENT F {self.vendor} {terms} SIGN={index:012X}\n"
            for index, terms in enumerate(lines)
        ]
        self.license.write_text(header + "".join(increments))

    def start(self):
        """Start the server 30 s after a reboot. Invalid files raise ConfigError."""
        self._boot_time_s = self.true_time_s - 30
        self.run(self._start())
        return self

    async def _start(self):
        """Create and run the node, and wait until it is master unless it is suspended."""
        files = load_files(self.settings)
        state_dir = self.settings.state_dir
        self._log = DebugLog(state_dir, self.vendor)
        self._lock = LicenseLock()
        self._log_context = self._log.installed()
        self._log_context.__enter__()
        port = files.server.port
        self.node, self.admin = _create_node(self.settings, files, self._log, self._lock, port)
        self._node_task = asyncio.create_task(self.node.run())
        # Run the periodic checks once: the probe of previous servers here, and `tick` below.
        await self.admin.previous_servers.poll()
        if not self.node.suspension_reason:
            await self.node.became_master.wait()
        await self.admin.check_startup_config()
        await self._tick()

    def stop(self):
        """Stop the server if it is running."""
        if self.node:
            self.run(self._stop())

    async def _stop(self):
        """Shut down the node, flush its history and close its files."""
        node = self.node
        self.node = None
        with closing(self._lock), closing(node.history), closing(node.events):
            self.admin.change_warnings.on_shutdown()
            node.stop()
            await self._node_task
            await node.history.flush()
            await node.store.close()
        self._log_context.__exit__(None, None, None)

    def advance(self, seconds):
        """Advance the virtual clock, then run the server's periodic work once."""
        self.true_time_s += seconds
        self.run(self._tick())

    async def _tick(self):
        await self.node.tick()
        if (selection := self.node.license_switch.task) and not selection.done():
            await selection
            await self.node.tick()
        # Let the tasks that the tick woke up run.
        for _ in range(3):
            await asyncio.sleep(0)

    def set_clock_offset(self, offset_s):
        """Set the wall clock ``offset_s`` ahead of the correct time, and let the server notice."""
        self.clock_offset_s = offset_s
        self.advance(0.25)

    def override_view(self, **fields):
        """Make the store report these `ClusterView` fields from now on, as a triad's store can."""
        get_view = self.node.store.view
        self.node.store.view = lambda: replace(get_view(), **fields)

    def depose(self):
        """End the server's term, and keep it from becoming master again until it restarts."""
        self.node.store.become_master = lambda _features: asyncio.Event().wait()
        self.node.store.is_master = lambda: False
        self.call(self.node.store.on_change)
        self.advance(0)

    def request(self, request):
        """Send a request, and store the response body in `last_response`.

        Return the HTTP status on success, or else the problem name, such as "seats-taken".
        """

        async def handle():
            return await self.node.handle_call(ClientCall(request=request))

        response = self.run(handle())
        self.last_response = response.body
        return str(response.body.get("type", "")).rpartition(":")[2] or response.status

    def checkout(self, lease_id, user="ann", version="1.0", count=1, **fields):
        """Request seats of F, and return the HTTP status (201 if granted) or the problem name.

        Pass ``for_s`` to borrow them.
        """
        holder = {"user": user, "host": "pc"}
        request = Checkout(
            id=lease_id, feature="F", version=version, count=count, holder=holder, **fields
        )
        return self.request(request)

    def checkin(self, *ids):
        """Check in the leases with these IDs."""
        assert self.request(Return(ids=ids)) == 200

    def renew(self, *ids):
        """Renew leases, and return the IDs of those that the server renewed."""
        self.request(Renew(ids=ids))
        return [
            lease_id
            for lease_id, result in self.last_response["results"].items()
            if "ttl_s" in result
        ]

    def seats_in_use(self):
        """Return the number of seats of F that are in use."""
        return sum(pool["in_use"] for pool in self._context.run(self.node.pool_usage))

    def health(self):
        """Return the state that /healthz reports."""
        return self._context.run(self.node.health)

    def warnings(self, kind):
        """Request the server's status, and return the messages of its warnings of this kind."""
        self.request(Status())
        return [
            warning["text"] for warning in self.last_response["warnings"] if warning["kind"] == kind
        ]

    def seat_hours_by_day(self):
        """Return the total seat-hours of each day in the usage history."""
        self.run(self.admin.history())
        rows = read_rows(self.settings.state_dir)
        return {row.day: row.seat_s / HOUR_S for row in rows if not row.user}

    def read_debug_log(self):
        """Return the contents of debug.log."""
        return (self.settings.state_dir / "debug.log").read_text("utf-8")
