"""A machine that runs the code of palserver without its sockets, with a real state folder."""

import asyncio
import shutil
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

from fakeserver.model.events import Answer, ReportLine
from palclient.errors import PalError
from palserver import clock, process
from palserver.config.settings import Settings
from palserver.model.requests import Checkout, ClientCall, Status
from palserver.wire import codec
from tests.simulation.etcd_triad.etcd_cluster import URLS, VirtualGateway
from tests.simulation.etcd_triad.loop import VirtualLoop
from tests.simulation.fake_triad.clients import WALL_S
from tests.simulation.fake_triad.descriptions import answered
from tests.simulation.fake_triad.nodes import RESET, read_call
from tests.simulation.fake_triad.shortcuts import Carried

HOST = "127.0.0.1"
PORTS = {"primary": 27001, "secondary": 27002, "tertiary": 27003}
NO_LOCK = SimpleNamespace(acquire=lambda *_: None)
NO_LOG = SimpleNamespace(write=lambda _: None, reopen=lambda: None)

_files = {}
"""By machine and license. To read them takes longer than to start a server."""


class VirtualServer:
    """To clients and checkers it looks like the `VirtualNode` of a fake triad.

    Attributes:
        node: The product's `LicenseServerNode`, while the process exists.
        skew_s: By how much its date is wrong.
        on_term: Called when it begins to serve a term.
        connected_clients: The names of the clients that have a keep-alive connection to it.
    """

    disk = SimpleNamespace(has_lost_records=False)

    def __init__(self, name, folder, etcd, own_clock, *, ttl_s, uses_wire):
        self.name, self.etcd, self.world, self.clock = name, etcd, etcd.world, own_clock
        self.port, self.uses_wire = PORTS[name], uses_wire
        urls, first = list(URLS), list(PORTS).index(name)
        self._settings = Settings(
            license=folder / name / "license.dat",
            state_dir=folder / name / "state",
            ttl=ttl_s,
            node=name,
            etcd=",".join(urls[first:] + urls[:first]),
        )
        self.state_dir = self._settings.state_dir
        self.state_dir.mkdir(parents=True)
        self.node = self.admin = self.loop = self._master = self.license = None
        self.peers, self.skew_s = (), 0.0
        self.after_turn = self.on_term = lambda *_: None
        self.overtaken = set()
        self.connected_clients = set()
        self._open, self._gone, self._asked = {}, set(), {}
        self._is_stopping = False

    # --- for the checkers ---

    @property
    def accepts(self):
        """Whether its port accepts connections; that of a frozen process does."""
        return self.node is not None

    @property
    def is_up(self):
        """Whether the process runs."""
        return self.node is not None and not self.loop.is_paused

    @property
    def may_serve(self):
        """Whether it would answer as master now, or, if it is paused, when it continues."""
        return self.node is not None and self.inspect(lambda: self.node.master) is not None

    @property
    def term(self):
        """The term that it serves, or served last."""
        return self._master.term

    @property
    def table(self):
        """The seats of that term."""
        return self._master._table

    def inspect(self, look):
        """Return what a function finds by the clocks of this machine."""
        return self.loop.context.copy().run(look)

    def elapsed_s(self):
        """Return the clock that counts sleep too."""
        return self.clock.local(self.world.now)

    def wall_s(self):
        """Return the date."""
        return WALL_S + self.skew_s + self.world.now * self.clock.rate

    # --- the process ---

    def install(self, text):
        """Replace the license on the disk."""
        self.license = text
        self._settings.license.write_text(text)

    def start(self):
        """Start the process from its files. One that is about to stop starts afterwards."""
        if self.node is None:
            self.world.record(self.name, "starts")
            self.loop, self._is_stopping = VirtualLoop(self.world, self.clock), False
            self.loop.context.run(
                clock.CLOCK_OVERRIDE.set, clock.Clock(self.wall_s, self.elapsed_s)
            )
            self.loop.enter(self._open_node)
            self.loop.start(self._serve())
        elif self._is_stopping:
            self.world.after(0.2, self.start)

    def _open_node(self):
        is_triad = self.license.count("SERVER") == 3
        settings = self._settings if is_triad else replace(self._settings, etcd=None, node=None)
        if (key := (settings, self.license)) not in _files:
            _files[key] = process.load_server_files(settings)
        node, self.admin = process._create_node(settings, _files[key], NO_LOG, NO_LOCK, self.port)
        if is_triad:
            node.store.etcd.gateway = VirtualGateway(self.etcd, self.name, self.loop)
            node.store.prober._fetch_status = self._look_at
            node.store.prober._has_same_features = partial(asyncio.sleep, 0.01)
        node._record_usage = partial(self._publish, node._record_usage)
        node.history.begin_term = partial(self._begin_term, node.history.begin_term)
        self.node = node

    async def _serve(self):
        node = self.node
        chores = [self.loop.start(each) for each in (node.tick_forever(), self.admin.sync_peers())]
        await node.run()
        for chore in chores:
            chore.cancel()
        if hasattr(node.store, "etcd"):  # `_close` closes a single server's store, only once
            await node.store.close()
        await node.history.flush()
        self.world.after(0.0, partial(self._end, self.loop, "has stopped"))

    def stop(self):
        """Shut down in order."""
        self.world.record(self.name, "is ordered to stop")
        self._is_stopping = True
        self.loop.enter(self.node.stop)

    def crash(self):
        """Kill the process."""
        self._end(self.loop, "is killed")

    def _end(self, loop, how):
        if self.node is None or loop is not self.loop:
            return
        self.world.record(self.name, how)
        node, self.node = self.node, None
        self.connected_clients.clear()
        waiting, self._open = self._open, {}
        for reply, _ in waiting.values():
            reply(RESET, b"")
        # A closed loop sends nothing more, so this only closes the files.
        loop.close()
        loop.start(_close(node))
        loop.close()

    def lose_disk(self):
        """Kill the process, and delete its state."""
        self.crash()
        shutil.rmtree(self.state_dir)
        self.state_dir.mkdir()

    def pause(self, *, sleeps=False):
        """Freeze the process, or suspend the machine."""
        if self.is_up:
            self.world.record(self.name, "sleeps" if sleeps else "is frozen")
            self.loop.pause(sleeps=sleeps)

    def thaw(self):
        """Let it run again."""
        if self.node is not None and self.loop.is_paused:
            self.world.record(self.name, "runs again")
            self.loop.resume()

    def administer(self, command, **arguments):
        """Give it an administrator's command; return the task. A refusal gives None."""

        async def execute(admin):
            with suppress(PalError):
                return await admin.execute(command, arguments)

        self.world.record(self.name, f"is told to {command}")
        return self.loop.start(execute(self.admin))

    async def _look_at(self, line, _port):
        await asyncio.sleep(0.01)
        other = next((each for each in self.peers if each.port == line.port), None)
        if other and self.world.is_cut(self.name, other.name):
            await asyncio.Event().wait()  # The packets are dropped, so the probe times out.
        if other is None or not other.is_up:
            raise OSError("no answer")
        status = other.inspect(
            lambda: other.node.handle_call(ClientCall(request=Status())).result()
        )
        return other.name, other.inspect(other.node.common_response_fields) | status.body

    # --- clients ---

    def ask(self, key, request, reply):
        """Receive a client's request."""
        call = request.call if isinstance(request, Carried) else read_call(request)
        token = object()
        self._open[token] = reply, [key, None]
        if isinstance(call.request, Checkout):
            self._asked[key] = call.request.id
        self.loop.enter(self._call, token, call, key[0])
        if key in self._gone:
            self.client_gone(key)

    def client_gone(self, key):
        """Drop the parked request of a connection that has closed, as the web server does."""
        self._gone.add(key)
        self.connected_clients.discard(key[0])
        if self.node is not None:
            self.loop.enter(self._drop, key)
        elif key in self._asked:
            self.overtaken.add(self._asked[key])

    def _drop(self, key):
        if self.node is None:
            return
        parked = [
            answer
            for _, (of, answer) in self._open.values()
            if of == key and answer in self.node._long_poll_futures.values()
        ]
        if key in self._asked and (self.node.master or not parked):
            self.overtaken.add(self._asked[key])
        for answer in parked:
            answer.cancel()

    def _call(self, token, call, client):
        if token in self._open:
            if client not in self.connected_clients:
                self.connected_clients.add(client)
                self.node.record_contact(call, [])
            if self.node.is_awaiting_contact():
                self.connected_clients.discard(client)
            answer = self._open[token][1][1] = self.node.handle_call(call)
            answer.add_done_callback(partial(self._answer, token))

    def _answer(self, token, answer):
        reply, (key, _) = self._open.pop(token, (None, (None, None)))
        if reply is None or answer.cancelled():
            return
        status, body = (
            answer.result().status,
            {**self.node.common_response_fields(), **answer.result().body},
        )
        self.world.record(self.name, answered(key[0], status, body))
        self.after_turn(self, (Answer(token=0, status=status, body=body),))
        reply(status, codec.write_reply(status, body).body if self.uses_wire else body)

    def _publish(self, publish, changes, events):
        publish(changes, events)
        for event in events if self.node else ():
            if event.reason == "EXPIRED":
                members = {"reason": event.reason, "id": event.checkout.id, "holder": event.holder}
                self.after_turn(self, (ReportLine(members=members),))

    def _begin_term(self, begin_term, records):
        begin_term(records)
        self._master = self.node._master
        self.world.record(self.name, f"serves term {self.term}")
        self.on_term(self)


async def _close(node):
    if hasattr(node.store, "etcd"):
        node.store._local_copy.close()
    else:
        await node.store.close()
    node.history.close()
    node.events.close()
