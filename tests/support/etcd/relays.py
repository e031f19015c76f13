"""Links on the loopback interface that a test can cut or slow down."""

import asyncio
import re
import threading
from contextlib import suppress

HOST = "127.0.0.1"


class Relays:
    """Forward ports. While a name is in ``cut``, nothing passes from or to it, and nothing closes.

    ``delay_s`` holds back all that etcd sends to a license server.
    """

    def __init__(self):
        self.cut = set()
        self.delay_s = 0.0
        self._targets = {}
        self._listeners = []
        self._tasks = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="relays", daemon=True)
        self._thread.start()

    def add(self, port, target, source=None):
        """Return a port that leads to ``port``. Without ``source``, the caller is an etcd peer."""

        def accept(reader, writer):
            task = self._loop.create_task(self._relay(reader, writer, port, target, source))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        self._listeners.append(self._run(asyncio.start_server(accept, HOST, 0)))
        own = self._listeners[-1].sockets[0].getsockname()[1]
        self._targets[own] = target
        return own

    def close(self):
        """End all links."""

        async def end():
            for listener in self._listeners:
                listener.close()
            await asyncio.sleep(0.05)
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            await asyncio.sleep(0.05)

        self._run(end())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(30)
        self._loop.close()

    def _run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    async def _relay(self, reader, writer, port, target, source):
        writers, ends = [writer], {source, target}
        try:
            with suppress(OSError):
                answers, requests = await asyncio.open_connection(HOST, port)
                writers.append(requests)
                await asyncio.gather(
                    self._pump(reader, requests, ends, is_delayed=False),
                    self._pump(answers, writer, ends, is_delayed=source is not None),
                )
        finally:
            for each in writers:
                each.transport.abort()

    async def _pump(self, reader, writer, ends, *, is_delayed):
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                if None in ends and (peer := re.search(rb"(?i)x-peerurls: \S+:(\d+)", data)):
                    ends ^= {None, self._targets[int(peer[1])]}
                if is_delayed and self.delay_s:
                    await asyncio.sleep(self.delay_s)
                while ends & self.cut:  # noqa: ASYNC110 - another thread changes it
                    await asyncio.sleep(0.02)
                writer.write(data)
                await writer.drain()
        writer.close()
