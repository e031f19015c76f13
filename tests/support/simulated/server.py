"""The real `LicenseServerNode` on SQLite, with real files and a virtual clock, but no sockets."""

import asyncio
import contextvars
import uuid
from contextlib import closing
from datetime import UTC, datetime

from palserver import clock
from palserver.config.files.loader import load_files
from palserver.config.host.license_lock import LicenseLock
from palserver.config.settings import Settings
from palserver.history.file import read_rows
from palserver.model.requests import Checkout, ClientCall, Renew, Return, Status
from palserver.process import _create_node
from palserver.state_dir.debug_log import DebugLog

HOUR_S, DAY_S = 3600.0, 86_400.0
START_S = datetime(2030, 3, 1, 12, tzinfo=UTC).timestamp()


class SimulatedServer:
    """A server that is not started yet.

    Attributes:
        true_s: The true time.
        ahead_s: How far the server's wall clock is ahead of it.
    """

    def __init__(self, folder, *lines, ttl_s=120.0):
        self.true_time_s, self.clock_offset_s, self._booted_s = START_S, 0.0, START_S
        self.vendor = f"v{uuid.uuid4().hex[:9]}"
        self.license, self.options = folder / "license.dat", folder / f"{self.vendor}.opt"
        self.settings = Settings(license=self.license, state_dir=folder / "state", ttl=ttl_s)
        self.settings.state_dir.mkdir(parents=True)
        self.write_license(*lines)
        self.node = None
        self._runner, self._context = asyncio.Runner(), contextvars.copy_context()
        virtual = clock.Clock(self.wall_s, lambda: self.true_time_s - self._booted_s)
        self._context.run(clock.CLOCK_OVERRIDE.set, virtual)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
        self._runner.close()

    def wall_s(self):
        """Return what the server's clock shows."""
        return self.true_time_s + self.clock_offset_s

    def run(self, coroutine):
        """Run a coroutine with the virtual clock."""
        # `Runner.run` swaps the SIGINT handler on each call, which costs as much as a tick.
        loop = self._runner.get_loop()
        return loop.run_until_complete(loop.create_task(coroutine, context=self._context))

    def write_license(self, *lines):
        """Write INCREMENT lines of F, each given from its version on: ``1.0 permanent 5``."""
        head = f"SERVER 127.0.0.1 ANY 27000\nVENDOR {self.vendor}\n"
        rest = [f"INCREMENT F {self.vendor} {end} SIGN={n:012X}\n" for n, end in enumerate(lines)]
        self.license.write_text(head + "".join(rest))

    def start(self):
        """Boot the machine, and start the server. Raises ConfigError."""
        self._booted_s = self.true_time_s - 30
        self.run(self._start())
        return self

    async def _start(self):
        files, folder = load_files(self.settings), self.settings.state_dir
        self._log, self._lock = DebugLog(folder, self.vendor), LicenseLock()
        self._installed = self._log.installed()
        self._installed.__enter__()
        port = files.server.port
        self.node, self.admin = _create_node(self.settings, files, self._log, self._lock, port)
        self._serving = asyncio.create_task(self.node.run())
        await self.admin.previous_servers.poll()
        if not self.node.suspension_reason:
            await self.node.became_master.wait()
        await self.admin.check_startup_config()
        await self.node.tick()

    def stop(self):
        """Stop the server, if it runs."""
        if self.node:
            self.run(self._stop())

    async def _stop(self):
        node, self.node = self.node, None
        with closing(self._lock), closing(node.history), closing(node.events):
            self.admin.change_warnings.on_shutdown()
            node.stop()
            await self._serving
            await node.history.flush()
            await node.store.close()
        self._installed.__exit__(None, None, None)

    def advance(self, seconds):
        """Let time pass."""
        self.true_time_s += seconds
        self.run(self._tick())

    async def _tick(self):
        await self.node.tick()
        for _ in range(3):
            await asyncio.sleep(0)

    def set_clock_offset(self, ahead_s):
        """Set the wall clock, in relation to the true time."""
        self.clock_offset_s = ahead_s
        self.advance(0.25)

    def request(self, request):
        """Return the status, or the name of the problem; `body` has the rest."""

        async def call():
            return await self.node.handle_call(ClientCall(request=request))

        reply = self.run(call())
        self.last_response = reply.body
        return str(reply.body.get("type", "")).rpartition(":")[2] or reply.status

    def checkout(self, name, user="ann", version="1.0", count=1, **more):
        """Check out seats of F; with ``for_s``, borrow them."""
        holder = {"user": user, "host": "pc"}
        asked = Checkout(id=name, feature="F", version=version, count=count, holder=holder, **more)
        return self.request(asked)

    def checkin(self, *ids):
        """Return these checkouts."""
        assert self.request(Return(ids=ids)) == 200

    def renew(self, *ids):
        """Return the ids that are still held."""
        self.request(Renew(ids=ids))
        return [name for name, result in self.last_response["results"].items() if "ttl_s" in result]

    def seats_in_use(self):
        """Count the held seats of F."""
        return sum(pool["in_use"] for pool in self._context.run(self.node.pool_usage))

    def health(self):
        """Return the state that /healthz names."""
        return self._context.run(self.node.health)

    def warnings(self, kind):
        """Return the texts of one kind in the status."""
        self.request(Status())
        return [each["text"] for each in self.last_response["warnings"] if each["kind"] == kind]

    def seat_hours_by_day(self):
        """Return the hours of use on each day of the history."""
        self.run(self.admin.history())
        rows = read_rows(self.settings.state_dir)
        return {row.day: row.seat_s / HOUR_S for row in rows if not row.user}

    def read_debug_log(self):
        """Return the debug log."""
        return (self.settings.state_dir / "debug.log").read_text("utf-8")
