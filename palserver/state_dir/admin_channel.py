"""Carry an administrator's command to the running server: one line of JSON each way.

The server listens on a loopback port of its own, which no proxy of the clients leads to. The port
and a secret for this run are in the state folder.
"""

from __future__ import annotations

import asyncio
import getpass
import hmac
import json
import os
import secrets
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError, PalError
from palclient.platforms.files import open_private
from palclient.text.excerpt import escape_unprintable
from palserver.state_dir.json_file import read_json

ADMIN_FILE = "admin.json"
HOST = "127.0.0.1"
REQUEST_TIMEOUT_S = 5.0
RESPONSE_TIMEOUT_S = 60.0

CommandHandler = Callable[[str, Mapping[str, Any]], Awaitable[Mapping[str, object]]]
"""Runs a command, given its name and its arguments, and returns the result."""


class ServerNotRunningError(PalError):
    """No server answers for this state folder."""


@asynccontextmanager
async def accept_commands(folder: Path, execute: CommandHandler) -> AsyncIterator[None]:
    """Pass the commands that come with the secret to ``execute``."""
    secret = secrets.token_hex(32)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, ValueError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                given, _, request = (await reader.readline()).partition(b" ")
            if hmac.compare_digest(given, secret.encode()):
                writer.write(json.dumps(await execute_request(execute, request)).encode() + b"\n")

    with closing(await asyncio.start_server(answer, HOST, 0)) as server:
        _announce(folder / ADMIN_FILE, server.sockets[0].getsockname()[1], secret)
        try:
            yield
        finally:
            with suppress(OSError):
                (folder / ADMIN_FILE).unlink()


def _announce(path: Path, port: int, secret: str) -> None:
    path.unlink(missing_ok=True)
    with open(path, "x", encoding="ascii", opener=open_private) as file:
        json.dump({"port": port, "secret": secret, "takes_by": True}, file)


async def execute_request(execute: CommandHandler, request: bytes) -> Mapping[str, object]:
    """Run a command, and return its result or its refusal as JSON."""
    try:
        return {"result": await execute(*json.loads(request))}
    except PalError as error:
        is_config = isinstance(error, ConfigError)
        return {"error": error.message, "advice": error.advice, "is_config": is_config}


def send_command(folder: Path, command: str, **arguments: object) -> dict[str, Any]:
    """Return the result of a command. Blocks. Raises NotRunning, or the server's PalError."""
    try:
        access = {**read_json(folder / ADMIN_FILE)}  # TypeError unless it is a JSON object
        if access.get("takes_by"):  # a running server of 0.2.0 would refuse it
            arguments["by"] = _administrator()
        with socket.create_connection((HOST, access["port"]), RESPONSE_TIMEOUT_S) as connection:
            connection.sendall(f"{access['secret']} {json.dumps([command, arguments])}\n".encode())
            with connection.makefile("rb") as replies:
                outcome = json.loads(replies.readline())
    except PermissionError as error:
        raise ConfigError(
            f"This user may not read the state folder {folder}.",
            advice="Run the command as the user of the server, or as an administrator.",
        ) from error
    except TimeoutError as error:
        advice = "It may still carry the command out; see its log."
        raise ServerNotRunningError(
            f"The server did not answer in {RESPONSE_TIMEOUT_S:g} s.", advice=advice
        ) from error
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise ServerNotRunningError(
            f"No palserver is running with the state folder {folder}.",
            advice="Start it, or name the folder that it uses: --state-dir DIR",
        ) from error
    return unwrap_response(outcome)


def _administrator() -> dict[str, str]:
    """Return who runs this command, for the events."""
    user = os.environ.get("SUDO_USER", "")
    with suppress(OSError, KeyError, ImportError):  # an account without a name
        user = user or getpass.getuser()
    return {
        "user": escape_unprintable(user),
        "host": escape_unprintable(socket.gethostname()),
        "address": HOST,
    }


def unwrap_response(outcome: Mapping[str, Any]) -> dict[str, Any]:
    """Return the result in what `execute_request` gave, or raise its PalError."""
    if "error" in outcome:
        kind = ConfigError if outcome["is_config"] else PalError
        raise kind(outcome["error"], advice=outcome["advice"])
    return dict(outcome["result"])
