"""Rendering, installing and removing the systemd unit file."""

import socket
import uuid
from pathlib import Path
from unittest.mock import Mock

import pytest

from palclient import ConfigError, PalError
from palserver.install import systemd
from tests.support.systems import needs_linux, needs_posix

pytestmark = [needs_posix("systemd"), pytest.mark.usefixtures("linux_host")]

OLD_UNIT = "ExecStart=palserver run --ttl 50\n"
NEW_UNIT = "ExecStart=palserver run --ttl 60\n"


@pytest.mark.usefixtures("plain_unit_program")
def test_argument_with_line_break_is_rejected():
    """It would inject another setting into the unit file."""
    with pytest.raises(ConfigError, match=r"(?s)'a\\nUser=root' contains a line break.*Rename"):
        systemd.render_unit(["--license", "a\nUser=root"], Path("state"), "palserver")


@pytest.mark.usefixtures("plain_unit_program")
def test_systemd_creates_only_standard_state_directory():
    standard = systemd.SERVICE_STATE_DIR.with_name("cad")
    assert "\nStateDirectory=cad\n" in systemd.render_unit([], standard, "pal")
    assert "StateDirectory" not in systemd.render_unit([], standard / "state", "pal")


@pytest.mark.usefixtures("plain_unit_program")
def test_flags_and_account_survive_installation():
    flags = ["--license", r'50% "$HOME" a\b']
    path = systemd.install("cad", systemd.render_unit(flags, Path("state"), "pal"))
    assert r'"50%% \"$$HOME\" a\\b"' in path.read_text()
    assert systemd.read_installed("cad") == (flags, "pal")


def test_install_enables_and_starts_unit_and_uninstall_reverses_it(linux_host):
    path = systemd.install("cad", NEW_UNIT)
    assert systemd.uninstall("cad") == path
    assert not path.exists()
    assert linux_host.commands == [
        "systemctl daemon-reload",
        "systemctl enable cad.service",
        "systemctl restart cad.service",
        "systemctl disable --now cad.service",
        "systemctl daemon-reload",
    ]


def test_unit_of_other_program_is_left_alone():
    (path := systemd.UNIT_DIR / "web.service").write_text("ExecStart=nginx\n")
    assert systemd.read_installed("web") is None
    with pytest.raises(ConfigError, match="--name"):
        systemd.install("web", NEW_UNIT)
    with pytest.raises(ConfigError, match="--name"):
        systemd.uninstall("web")
    assert path.read_text() == "ExecStart=nginx\n"


@pytest.mark.parametrize(
    "old_unit, failures, message",
    [
        (None, ["restart"], "retrying"),
        (NEW_UNIT, ["restart"], "retrying"),
        (OLD_UNIT, ["restart"], "restored"),
        (OLD_UNIT, ["restart", "restart"], "also failed"),
        (OLD_UNIT, ["daemon-reload"], "failed: refused"),
    ],
)
def test_failed_install_keeps_any_previous_unit(linux_host, old_unit, failures, message):
    if old_unit:
        systemd.install("cad", old_unit)
    linux_host.failures += failures
    with pytest.raises(PalError, match=message):
        systemd.install("cad", NEW_UNIT)
    assert (systemd.UNIT_DIR / "cad.service").read_text() == (old_unit or NEW_UNIT)


def test_missing_systemctl_is_reported(monkeypatch):
    monkeypatch.setattr("subprocess.run", Mock(side_effect=OSError("not installed")))
    with pytest.raises(PalError, match="not installed"):
        systemd.install("cad", NEW_UNIT)


def test_inaccessible_unit_file_is_reported():
    systemd.UNIT_DIR.rmdir()
    with pytest.raises(PalError, match="Cannot write"):
        systemd.install("cad", NEW_UNIT)
    with pytest.raises(PalError, match="Cannot remove"):
        systemd.uninstall("cad")


@pytest.mark.parametrize("line, expected", [("Group=ssl", True), ("RestartSec=9", False)])
def test_only_drop_in_about_access_overrides_privileges(line, expected):
    (drop_ins := systemd.UNIT_DIR / "cad.service.d").mkdir()
    (drop_ins / "local.conf").write_text(f"[Service]\n{line}\n")
    assert systemd.has_privilege_overrides("cad") == expected


@needs_linux("abstract sockets")
def test_readiness_is_sent_to_notify_socket_if_set(monkeypatch):
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    systemd.notify_ready()
    name = uuid.uuid4().hex
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        systemd.notify_ready()
        assert manager.recv(64, socket.MSG_DONTWAIT) == b"READY=1"
