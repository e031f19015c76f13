"""Write and install the systemd unit of a server."""

from __future__ import annotations

import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from palclient.errors import ConfigError, PalError
from palserver.install.program import InstalledService, get_palserver_command
from palserver.state_dir.directory import SERVICE_STATE_DIR

UNIT_DIR = Path("/etc/systemd/system")
DEFAULT_LICENSE = Path("/etc/palserver/license.dat")
SERVICE_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
"""The PATH that systemd gives a service."""

SYSTEMCTL_S = 120
NOTIFY_S = 5.0

_ADVICE = "This needs root, on a machine with systemd. Without --install the unit is printed."

# With KillMode=mixed the server stops its etcd member itself, after it has handed over.
_UNIT = """\
[Unit]
Description=palserver license server
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0

[Service]
Type=notify
User={user}
ExecStart={start}
ExecReload={reload}
KillMode=mixed
Restart=on-failure
RestartSec=2
{state}UMask=0077
LimitNOFILE=65536
NoNewPrivileges=yes
PrivateDevices=yes
ProtectSystem=yes
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectControlGroups=yes
RestrictNamespaces=yes
RestrictSUIDSGID=yes

[Install]
WantedBy=multi-user.target
"""


def render_unit(flags: Sequence[str], state_dir: Path, user: str) -> str:
    """Return a unit for ``palserver run`` with these flags."""
    command = [*get_palserver_command(), "run", *flags]
    reload = [*get_palserver_command(), "reread", "--state-dir", str(state_dir)]
    state = ""
    if state_dir.parent == SERVICE_STATE_DIR.parent:
        state = f"StateDirectory={_word(state_dir.name)}\nStateDirectoryMode=0700\n"
    return _UNIT.format(user=user, start=_line(command), reload=_line(reload), state=state)


def _line(command: Sequence[str]) -> str:
    if re.search(r"""['"\\]""", command[0]):
        raise ConfigError(
            f"systemd starts no program with a quote or a backslash in its path: {command[0]}",
            advice="Move it to another folder, such as /opt/palserver.",
        )
    # Variables are expanded in the arguments only.
    arguments = [_word(each.replace("$", "$$")) for each in command[1:]]
    return " ".join([_word(command[0]), *arguments])


def _word(text: str) -> str:
    """Quote as systemd.syntax(7) says."""
    if not text.isprintable():
        raise ConfigError(
            f"{text!r} has a line break or another character that cannot be printed, so it cannot"
            " be written into the service's file for systemd.",
            advice="Rename that file or folder, or correct the value of the flag.",
        )
    if re.fullmatch(r"[\w/.:,@=+-]+", text):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") + '"'


def read_installed(name: str) -> InstalledService | None:
    """Return what the unit of this name runs; None unless that is palserver."""
    with suppress(OSError, ValueError):
        text = (UNIT_DIR / f"{name}.service").read_text("utf-8").replace("\\\n", " ")
        if start := re.search(r'^ExecStart=.*?palserver"? run (.*)', text, re.MULTILINE):
            flags = [each.replace("%%", "%").replace("$$", "$") for each in shlex.split(start[1])]
            return InstalledService(flags, ["root", *re.findall(r"(?m)^User=(\S+)", text)][-1])
    return None


def has_privilege_overrides(name: str) -> bool:
    """Return whether a drop-in may let the service read or write more than its account can."""
    with suppress(OSError):
        for path in (UNIT_DIR / f"{name}.service.d").glob("*.conf"):
            if re.search(
                rb"(?m)^\s*\w*(?:User|Groups?|Capabilities|Directory)=", path.read_bytes()
            ):
                return True
    return False


def notify_ready() -> None:
    """Tell systemd, if it asks, that the server listens: see sd_notify(3)."""
    if sys.platform == "linux" and (name := os.environ.get("NOTIFY_SOCKET")):
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.settimeout(NOTIFY_S)
            manager.sendto(b"READY=1", re.sub("^@", "\0", name))


def install(name: str, text: str, prepare: Callable[[], None] = lambda: None) -> Path:
    """Call ``prepare``, write a unit, and wait until it serves. Returns its file.

    If the new unit does not start, the one that it has replaced is put back.

    Raises:
        PalError: It cannot be installed, or does not start.
    """
    path = UNIT_DIR / f"{name}.service"
    # It fails without systemd or the right to use it, before anything is written.
    _systemctl("daemon-reload")
    try:
        if old := path.read_bytes() if path.exists() else None:
            _check_ours(path)
        prepare()
        path.write_text(text, "utf-8")
    except OSError as error:
        raise PalError(f"Cannot write {path}: {error.strerror}.", advice=_ADVICE) from error
    _systemctl("enable", path.name)
    try:
        _systemctl("restart", path.name)
    except PalError as error:
        advice = f"`journalctl -u {name}` has the cause and the remedy."
        if old and old != text.encode():
            raise PalError(_put_back(path, old), advice=advice) from error
        advice += " systemd keeps trying."
        raise PalError(f"{path} is installed, but does not start.", advice=advice) from error
    return path


def _put_back(path: Path, old: bytes) -> str:
    """Start the earlier unit again, and say how that has ended."""
    try:
        path.write_bytes(old)
        _systemctl("daemon-reload")
        _systemctl("restart", path.name)
    except (OSError, PalError):
        return f"The new service does not start, and neither does the earlier {path}."
    return f"The new service does not start. The earlier {path} is back, and runs."


def uninstall(name: str) -> Path:
    """Stop and remove a unit. Returns its file. Raises PalError."""
    path = UNIT_DIR / f"{name}.service"
    try:
        _check_ours(path)
        _systemctl("disable", "--now", path.name)
        path.unlink()
    except OSError as error:
        raise PalError(f"Cannot remove {path}: {error.strerror}.") from error
    _systemctl("daemon-reload")
    return path


def _check_ours(path: Path) -> None:
    if not re.search(rb'palserver"? run', path.read_bytes()):
        raise ConfigError(f"{path} is not a unit of palserver.", advice="Use another --name.")


def _systemctl(*arguments: str) -> None:
    command = ["systemctl", *arguments]
    try:
        subprocess.run(command, capture_output=True, text=True, check=True, timeout=SYSTEMCTL_S)
    except (OSError, subprocess.SubprocessError) as error:
        cause = str(getattr(error, "stderr", "") or error).strip()
        raise PalError(f"`{' '.join(command)}` failed: {cause}", advice=_ADVICE) from error
