"""Forward connections from ADDRESS:PORT to the same port on the loopback interface."""

import asyncio
import sys
from contextlib import closing, suppress


async def copy(reader, writer):
    """Copy one direction of a connection until EOF or an error, then close the writer."""
    with closing(writer), suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()


async def main(address, port):
    async def forward(from_client, to_client):
        with closing(to_client), suppress(OSError):
            from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(copy(from_client, to_server), copy(from_server, to_client))

    server = await asyncio.start_server(forward, address, port)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
