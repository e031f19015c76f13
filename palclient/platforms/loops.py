"""The event loop of a server."""

from __future__ import annotations

import asyncio
import sys


def new_server_loop() -> asyncio.AbstractEventLoop:
    """Return an event loop whose ports stay open when clients reset their connections."""
    loop: asyncio.AbstractEventLoop
    if sys.platform == "win32":
        from palclient.platforms.windows.proactor import ServerProactor

        loop = asyncio.ProactorEventLoop(ServerProactor())
    else:
        loop = asyncio.new_event_loop()
    return loop
