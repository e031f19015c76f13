"""Put a server together, run it, and take it apart in order."""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from palclient.errors import ConfigError, PalError
from palclient.licenses.file.server_lines import ServerLine
from palclient.platforms.loops import new_server_loop
from palclient.platforms.ownership import explain_unwritable
from palserver import clock
from palserver.config.etcd_mode import save_etcd_mode
from palserver.config.files.loader import LoadedFiles, fill_derived_settings, load_files
from palserver.config.host import address_monitor, machine
from palserver.config.host.license_lock import LicenseLock
from palserver.config.message_context import replace_flags_with_ini_keys, reword_errors
from palserver.config.settings import Settings
from palserver.config.split_brain.server_history import ServerHistory
from palserver.model.addresses import format_server_name, is_loopback
from palserver.model.alerts import Alert
from palserver.model.matched_text import LOG_LISTENING
from palserver.node.admin_commands import AdminCommandHandler
from palserver.node.audit import with_audit_log
from palserver.node.monitors.state_inspection import recall_servers
from palserver.node.node import ServerNode
from palserver.state_dir.admin_channel import CommandHandler, accept_commands
from palserver.state_dir.debug_log import DebugLog
from palserver.state_dir.directory import lock_state_dir
from palserver.store.deferred import LazySqliteStore
from palserver.store.sqlite import SqliteStore
from palserver.triad.replication.migration import migrate_to_standalone
from palserver.web.listener import WebServer, raise_descriptor_limit

if TYPE_CHECKING:
    from palserver.triad.managed_etcd.supervisor import EtcdSupervisor

log = logging.getLogger("palserver")


class LicenseServer:
    """A license server. `run` works on any thread, and handles no signals.

    `stop` and `reread` return at once. They may be called from any thread or signal handler, also
    before `run`. ``on_ready`` is called when the server listens; with ``waits_for_address``
    also when it begins to wait for the network, instead of failing.
    """

    def __init__(
        self,
        settings: Settings,
        on_ready: Callable[[], None] = lambda: None,
        *,
        wait_for_address: bool = False,
    ) -> None:
        self._waits_for_address = wait_for_address
        self._settings, self._on_ready = settings, on_ready
        self._loop = _new_loop()
        self._stop, self._reread = asyncio.Event(), asyncio.Event()

    def run(self) -> None:
        """Serve until `stop`. Raises PalError if the server cannot start, or cannot go on."""
        with (
            asyncio.Runner(loop_factory=lambda: self._loop) as runner,
            reword_errors(self._settings),
        ):
            try:
                runner.run(self._run())
            except OSError as error:
                raise ConfigError(
                    f"Cannot run with the state folder {self._settings.state_dir}: {error}.",
                    advice=explain_unwritable(self._settings.state_dir)
                    or "Free space on its disk.",
                ) from error

    def stop(self) -> None:
        """Answer what was decided, and let `run` return. Held seats stay stored."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._stop.set)

    def reread(self) -> None:
        """Read the files again. The result is in the log."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._reread.set)

    async def _run(self) -> None:
        settings, sockets_limit = self._settings, raise_descriptor_limit()
        files = load_server_files(settings)
        settings = fill_derived_settings(settings, files)
        files = replace(files, settings=settings)
        async with AsyncExitStack() as stack:
            lock = stack.enter_context(closing(LicenseLock()))
            lock.acquire(files.license, files.server)
            stack.enter_context(lock_state_dir(settings.state_dir))
            vendor = files.license.features[0].vendor
            debug_log = stack.enter_context(DebugLog(settings.state_dir, vendor).installed())
            if self._waits_for_address:
                await address_monitor.wait_for_address(
                    files.server, settings.listen, self._stop, self._on_ready
                )
                if self._stop.is_set():
                    return
            port_alerts: list[Alert] = []
            sockets = machine.open_listeners(files.server, settings.listen, port_alerts)
            for sock in sockets:
                stack.enter_context(sock)
            # Before the member of etcd rewrites its configuration, which names the old partners.
            servers = recall_servers(settings.state_dir, files, clock.wall_s())
            member_alerts: list[Alert] = []
            member = None
            if settings.with_etcd:
                from palserver.triad.managed_etcd.supervisor import EtcdSupervisor

                member = EtcdSupervisor(settings, files, member_alerts)
                await stack.enter_async_context(member.running())
            if settings.uses_etcd:
                save_etcd_mode(settings)
            # Unwound after the store, so that a handover waits for no client.
            last = await stack.enter_async_context(AsyncExitStack())
            port = sockets[0].getsockname()[1]
            node, admin = _create_node(
                settings, files, debug_log, lock, port, server_history=servers, managed_etcd=member
            )
            addresses = [each.getsockname()[0] for each in sockets]
            node.addresses = addresses
            node.alerts_by_source["listen"] = machine.check_loopback_only(
                files.server, settings.listen, addresses
            )
            node.alerts_by_source["port"] = port_alerts
            node.alerts_by_source["member"] = member_alerts
            stack.push_async_callback(node.store.close)
            last.callback(node.history.close)
            last.push_async_callback(node.history.flush)
            last.callback(node.events.close)
            execute = with_audit_log(admin.execute, node.events)
            web = WebServer(node, sockets_limit, execute)
            last.push_async_callback(web.close)
            local = partial(_execute_locally, admin, execute)
            await stack.enter_async_context(accept_commands(settings.state_dir, local))
            await self._serve(node, web, admin, sockets)

    async def _serve(
        self,
        node: ServerNode,
        web: WebServer,
        admin: AdminCommandHandler,
        sockets: Sequence[socket.socket],
    ) -> None:
        execute = with_audit_log(admin.execute, node.events)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(node.run())
                is_single = not node.files.license.is_triad
                # A server that asks its former servers answers meanwhile: they may be asking too.
                if is_single and not node.suspension_reason:
                    await node.became_master.wait()
                    await admin.check_startup_config()
                chores = (web.serve(sockets), node.tick_forever(), self._reread_on_demand(execute))
                upkeep = (node.events.flush_periodically(), admin.sync_peers(), admin.watch_files())
                tasks = [group.create_task(chore) for chore in (*chores, *upkeep)]
                tasks.append(group.create_task(admin.previous_servers.watch()))
                tasks.append(group.create_task(node.publish_health()))
                tasks.append(group.create_task(admin.sync_server_keys()))
                tasks.append(group.create_task(_listen_on_late_addresses(node, web, sockets)))
                if is_single:
                    await admin.previous_servers.has_asked.wait()
                    if not node.suspension_reason:
                        await node.became_master.wait()
                _announce(node, sockets)
                self._on_ready()
                await self._stop.wait()
                log.info("Stopping. Held seats are kept.")
                admin.change_warnings.note_stop()
                node.stop()
                for task in tasks:
                    task.cancel()
        except ExceptionGroup as failed:
            raise failed.exceptions[0] from None

    async def _reread_on_demand(self, execute: CommandHandler) -> None:
        while await self._reread.wait():
            self._reread.clear()
            with suppress(PalError):  # it is logged
                await execute("reread", {"by": {"user": "SIGHUP"}})


async def _execute_locally(
    admin: AdminCommandHandler, execute: CommandHandler, command: str, arguments: Mapping[str, Any]
) -> Mapping[str, object]:
    """Add ``check``. It reads any file that it is given, so no other machine may ask for it."""
    if command == "check":
        return await admin.check(arguments["flags"], load_server_files)
    return await execute(command, arguments)


def load_server_files(settings: Settings, running: ServerLine | None = None) -> LoadedFiles:
    """Return the files of a single server, or of one in a triad. Blocks. Raises ConfigError."""
    files = load_files(settings, running)
    if not files.license.is_triad:
        return files
    from palserver.triad.configuration import with_etcd_files

    return with_etcd_files(files)


def _create_node(
    settings: Settings,
    files: LoadedFiles,
    debug_log: DebugLog,
    lock: LicenseLock,
    port: int,
    *,
    server_history: ServerHistory | None = None,
    managed_etcd: EtcdSupervisor | None = None,
) -> tuple[ServerNode, AdminCommandHandler]:
    server_history = server_history or recall_servers(settings.state_dir, files, clock.wall_s())
    if not files.license.is_triad and server_history.former:
        store = LazySqliteStore(settings.state_dir, server_history.cluster, migrate_to_standalone)
        single = ServerNode(settings, files, store, debug_log, port=port)
        admin = AdminCommandHandler(single, lock, server_history)
        store.get_highest_seen_term = lambda: admin.previous_servers.memory.term
        return single, admin
    if not files.license.is_triad:
        migrate_to_standalone(settings.state_dir)
        single = ServerNode(settings, files, SqliteStore(settings.state_dir), debug_log, port=port)
        return single, AdminCommandHandler(single, lock, server_history)
    # A single server needs no HTTP client.
    from palserver.triad.admin.commands import TriadCommandHandler
    from palserver.triad.node import TriadNode, open_store

    node = TriadNode(settings, files, open_store(settings, files), debug_log, port=port)
    node.store.prober.max_standalone_term = server_history.term
    if managed_etcd:
        managed_etcd.divergence.get_prefix = lambda: node.store.etcd.prefix
    return node, TriadCommandHandler(node, lock, server_history, managed_etcd)


async def _listen_on_late_addresses(
    node: ServerNode, web: WebServer, sockets: Sequence[socket.socket]
) -> None:
    server, wanted = node.files.server, node.settings.listen
    addresses, port = [each.getsockname()[0] for each in sockets], sockets[0].getsockname()[1]
    host, _ = machine.get_listen_endpoint(server, wanted)
    async for sock in address_monitor.bind_new_addresses(host, port, addresses):
        addresses.append(sock.getsockname()[0])
        node.addresses = addresses
        node.alerts_by_source["listen"] = machine.check_loopback_only(server, wanted, addresses)
        web.add_listener(sock)


def _announce(node: ServerNode, sockets: Sequence[socket.socket]) -> None:
    addresses = [each.getsockname()[:2] for each in sockets]
    log.info(
        "%s %s %s (%s, ttl %g s). State folder: %s",
        node.config.software,
        LOG_LISTENING,
        ", ".join(map(format_server_name, addresses)),
        "TLS" if node.files.tls else "no TLS",
        node.config.ttl_s,
        node.settings.state_dir,
    )
    if all(is_loopback(host) for host, _ in addresses):
        advice = replace_flags_with_ini_keys("--listen 0.0.0.0", node.settings)
        log.info("Other machines cannot reach a loopback address. For them: %s", advice)


def _new_loop() -> asyncio.AbstractEventLoop:
    if sys.platform == "win32":
        return new_server_loop()
    else:  # noqa: RET505 - for mypy
        import uvloop

        loop = uvloop.new_event_loop()
        loop.set_exception_handler(_report_loop_error)
        return loop


def _report_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an error of the event loop, except uvloop's late write to a closed TLS connection."""
    is_tls = context.get("message") == "Fatal error on SSL protocol"
    if not (is_tls and str(context.get("exception")).endswith("the handler is closed")):
        loop.default_exception_handler(context)
