"""``palserver init``."""

from __future__ import annotations

import argparse
import os
import shlex
import socket
import subprocess
import sys
from pathlib import Path

from palclient.directories import is_frozen
from palclient.errors import ConfigError, explain
from palclient.licenses.file.signing import new_key, read_key, write_key
from palclient.licenses.machine import machine_ids
from palclient.licenses.request import Server, check_single_machine_hostid
from palclient.secrecy import hide_secrets
from palserver.cli import run, settings_file
from palserver.cli.arguments import parse_path
from palserver.config.host.machine import resolve_local_addresses
from palserver.config.settings import SERVER_KEY_FILE
from palserver.model.addresses import DEFAULT_PORTS, is_loopback

SUMMARY = "create this server's key, settings file and license request"

REQUEST_FILE = "request.json"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add = parser.add_argument
    meaning = (
        f"output directory; an existing {SERVER_KEY_FILE} or {settings_file.SETTINGS_FILE} is kept"
    )
    add("folder", metavar="DIR", type=parse_path, help=meaning)
    add(
        "--name",
        metavar="HOST",
        help="host name that clients connect to (default: this machine's name)",
    )
    add("--port", type=int, default=DEFAULT_PORTS[0], help="server port (default %(default)s)")


def execute(arguments: argparse.Namespace) -> None:
    """Write the files, and say what comes next."""
    folder, hostid = arguments.folder, _find_hostid()
    name = socket.gethostname() if arguments.name is None else arguments.name
    try:
        Server(name=name, hostid=hostid, port=arguments.port)
    except ConfigError as error:
        raise ConfigError(error.message, advice="For example: --name lic1 --port 27000") from None
    try:
        _make_folder(folder)
        server = Server(name=name, hostid=hostid, port=arguments.port, key=_keep_key(folder))
        for file in REQUEST_FILE, _request_file_of(name):
            (folder / file).write_bytes(server.as_request())
        flags = _keep_settings(folder / settings_file.SETTINGS_FILE, _find_listen(name))
    except OSError as error:
        raise ConfigError(
            f"Cannot write {error.filename or folder}: {explain(error)}.",
            advice="Name a folder that you may write, or run this as an administrator.",
        ) from error
    address = f"{server.port}@{hide_secrets(name)}"
    print(f"Wrote {folder / REQUEST_FILE} for {address} with the host ID {hostid}.")
    print(f"Send it to the publisher, and save the license that you get in {folder}.")
    copy = _request_file_of(hide_secrets(name))
    print(f"For a triad, send its copy {copy} with those of the other two.")
    print(f"Then start the server, as an administrator:\n\n    {_next_command(flags)}")


def _warn(text: str) -> None:
    print(f"Warning: {hide_secrets(text)}", file=sys.stderr)


def _find_hostid() -> str:
    for own in machine_ids()[:1]:
        if own.warning:
            _warn(own.warning)
        return own.hostid
    _warn("This machine has no Ethernet address, so its name is its host ID.")
    check_single_machine_hostid(hostid := f"HOSTNAME={socket.gethostname()}")
    return hostid


def _make_folder(folder: Path) -> None:
    if not folder.is_dir():
        folder.mkdir(parents=True)
        folder.chmod(0o755)  # whatever the umask, the account of a service must enter it


def _request_file_of(host: str) -> str:
    return f"request-{host.replace(':', '_')}.json"  # Windows allows no colon of an IPv6 address


def _keep_key(folder: Path) -> str:
    """Return the public key of the folder, which gets one if it has none."""
    file = folder / SERVER_KEY_FILE
    if os.path.lexists(file):
        try:
            key = read_key(str(file))
        except ConfigError as error:
            advice = "It is kept. For a new key, which needs a new license, move this file away."
            if isinstance(error.__cause__, PermissionError):
                advice = "It is kept. Run this as an administrator."
            raise ConfigError(error.message, advice=advice) from error
        print(f"Kept the key {file}.")
    else:
        write_key(str(file), key := new_key())
        print(f"Wrote the key {file}. It is secret, and stays on this machine.")
    return key.public.hex()


def _find_listen(name: str) -> str | None:
    """Return the ``--listen`` that a server with this name needs."""
    if is_loopback(name) or name.lower() == "localhost":
        _warn(f"Other computers cannot reach {name}. For them, repeat this with another --name.")
    elif not resolve_local_addresses(name):
        _warn(f"Here {name} is not a name of this machine. If it is wrong, repeat this command.")
        return "0.0.0.0"  # noqa: S104
    return None


def _keep_settings(file: Path, listen: str | None) -> list[str]:
    """Write the settings unless the file exists, and return the flags of the service."""
    flags = ["--config", str(file)]
    if not os.path.lexists(file):
        values = {"license": ".", **({"listen": listen} if listen else {})}
        file.write_text(settings_file.render_template(run.build_parser(), values), "utf-8")
        file.chmod(0o644)  # whatever the umask, the account of a service must read it
        print(f"Wrote the settings {file}{f', which include --listen {listen}' * bool(listen)}.")
        return flags
    print(f"Kept the settings {file}.")
    try:
        has_listen = "listen" in settings_file.read(file, run.build_parser())
    except ConfigError as error:
        _warn(error.message)
        return flags
    return [*flags, "--listen", listen] if listen and not has_listen else flags


def _next_command(flags: list[str]) -> str:
    words = [sys.executable if is_frozen() else "palserver", "service", "--install", *flags]
    if os.name == "nt":
        return subprocess.list2cmdline(words)
    return shlex.join([*words, "--user", "palserver"])
