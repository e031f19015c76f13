"""TCP relays on the loopback interface that a test can partition or slow down."""

import asyncio
import re
import threading
from contextlib import suppress

HOST = "127.0.0.1"


class FaultInjectingTcpProxy:
    """Forwards connections between named endpoints.

    Traffic from or to a name in ``isolated`` stalls, but its connections stay open. ``delay_s``
    delays everything that etcd sends to a license server.
    """

    def __init__(self):
        self.isolated = set()
        self.delay_s = 0.0
        self._targets = {}
        self._listeners = []
        self._tasks = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="relays", daemon=True)
        self._thread.start()

    def add(self, port, target, source=None):
        """Start a relay to ``port``, and return the port that it listens on.

        ``target`` and ``source`` name the endpoints. Omit ``source`` for traffic between etcd
        peers.
        """

        def accept(reader, writer):
            task = self._loop.create_task(self._relay(reader, writer, port, target, source))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        self._listeners.append(self._run(asyncio.start_server(accept, HOST, 0)))
        relay_port = self._listeners[-1].sockets[0].getsockname()[1]
        self._targets[relay_port] = target
        return relay_port

    def close(self):
        """Close all listeners and connections, and stop the event loop's thread."""

        async def shut_down():
            for listener in self._listeners:
                listener.close()
            await asyncio.sleep(0.05)  # lets connections being accepted start their tasks
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            await asyncio.sleep(0.05)  # lets the aborted transports close their sockets

        self._run(shut_down())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(30)
        self._loop.close()

    def _run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(30)

    async def _relay(self, reader, writer, port, target, source):
        """Forward an accepted connection to ``port`` in both directions, until it closes.

        Injected latency applies only to responses, and not between etcd peers (no ``source``).
        """
        writers = [writer]
        endpoints = {source, target}
        try:
            with suppress(OSError):
                target_reader, target_writer = await asyncio.open_connection(HOST, port)
                writers.append(target_writer)
                await asyncio.gather(
                    self._pump(reader, target_writer, endpoints, is_delayed=False),
                    self._pump(target_reader, writer, endpoints, is_delayed=source is not None),
                )
        finally:
            for stream in writers:
                stream.transport.abort()

    async def _pump(self, reader, writer, endpoints, *, is_delayed):
        """Copy one direction of a connection, stalling while either endpoint is isolated."""
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                # An unknown source (None) is an etcd peer, which a request header identifies.
                if None in endpoints and (peer := re.search(rb"(?i)x-peerurls: \S+:(\d+)", data)):
                    endpoints ^= {None, self._targets[int(peer[1])]}  # replaces None with the peer
                if is_delayed and self.delay_s:
                    await asyncio.sleep(self.delay_s)
                while endpoints & self.isolated:  # noqa: ASYNC110 - another thread changes it
                    await asyncio.sleep(0.02)
                writer.write(data)
                await writer.drain()
        writer.close()
