"""How ``python -m fakeserver --listen`` finds this machine's SERVER line (T12).

tests/system/hosts runs the servers on separate hosts.
"""

from __future__ import annotations

import re
import socket
from pathlib import Path

import pytest

from fakeserver import FakeTriadError
from fakeserver.__main__ import main
from fakeserver.backends.network import ResolvedServerHost, find_local_host, list_local_hostids
from fakeserver.backends.triad_config import TriadOptions, build_triad_config
from fakeserver.http.ports import can_bind
from palserver.model.roles import Role

LOCAL_IP = "127.0.0.1"
# These are for documentation, and no machine has them (RFC 5737).
REMOTE_IPS = ("198.51.100.1", "198.51.100.2")
LOCAL_HOSTIDS = ("0A0027000001",)


def write_license(directory: Path, *servers: str) -> Path:
    """Write a license with these SERVER lines."""
    path = directory / "license.dat"
    lines = [f"SERVER {server}" for server in servers]
    lines += ["VENDOR palisade", "FEATURE F palisade 1.0 permanent 5", ""]
    path.write_text("\n".join(lines), "ascii")
    return path


def find_local_server(
    directory: Path, *servers: str, node: str | None = None
) -> ResolvedServerHost:
    """Write a license with these SERVER lines, and return the one that matches this machine."""
    options = TriadOptions(license_file=write_license(directory, *servers), is_on_network=True)
    return find_local_host(build_triad_config(options), LOCAL_HOSTIDS, node)


@pytest.mark.parametrize(
    "hostid", [*LOCAL_HOSTIDS, "ANY", f"INTERNET={LOCAL_IP}", f"0A0027000009 {LOCAL_HOSTIDS[0]}"]
)
@pytest.mark.parametrize("node", [None, "secondary"])
def test_local_server_line_is_found_by_address_and_host_id(
    tmp_path: Path, hostid: str, node: str | None
) -> None:
    """Only the second SERVER line matches this machine, with or without ``--node secondary``."""
    # A license file lists several host IDs in one quoted field.
    if " " in hostid:
        hostid = f'"{hostid}"'
    servers = (
        f"{REMOTE_IPS[0]} ANY 27000",
        f"{LOCAL_IP} {hostid} 27001",
        f"{REMOTE_IPS[1]} ANY 27000",
    )
    host = find_local_server(tmp_path, *servers, node=node)
    assert host.role == Role.SECONDARY
    assert host.name == LOCAL_IP
    assert host.port == 27001
    assert host.local_address == LOCAL_IP


@pytest.mark.parametrize(
    "primary_lines, node, message",
    [
        (
            [f"{LOCAL_IP} 0A0027000009"],
            None,
            f"{LOCAL_IP} requires host ID 0A0027000009.*{LOCAL_HOSTIDS[0]} .-9",
        ),
        ([f"{LOCAL_IP} ANY"], "secondary", f"{LOCAL_IP} .*the primary, not the secondary"),
        (["198.51.100.3 ANY"], None, "resolves to this machine: 198.51"),
        (["no..where ANY"], None, r"no..where \(unknown host\)"),
        (["localhost ANY"], None, "the other servers cannot reach"),
    ],
)
def test_error_explains_why_no_server_line_matches_machine(
    tmp_path: Path, primary_lines: list[str], node: str | None, message: str
) -> None:
    with pytest.raises(FakeTriadError, match=message):
        find_local_server(
            tmp_path, *primary_lines, *(f"{host} ANY" for host in REMOTE_IPS), node=node
        )


def test_several_local_server_lines_require_node_option(tmp_path: Path) -> None:
    servers = [f"{LOCAL_IP} ANY {port}" for port in (27000, 27001, 27002)]
    with pytest.raises(FakeTriadError, match="--node: primary, secondary, tertiary"):
        find_local_server(tmp_path, *servers)
    assert find_local_server(tmp_path, *servers, node="tertiary").port == 27002


def test_explicit_host_ids_are_extended_with_hostname() -> None:
    assert list_local_hostids(LOCAL_HOSTIDS) == (*LOCAL_HOSTIDS, f"HOSTNAME={socket.gethostname()}")


@pytest.mark.parametrize(
    "secret, message",
    [
        ("", "shared secret.*Set FAKESERVER_SECRET"),
        ("short", "at least 16"),
    ],
)
def test_listen_rejects_missing_or_short_secret(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    secret: str,
    message: str,
) -> None:
    """If each machine generated its own secret, the servers would reject each other."""
    monkeypatch.setenv("FAKESERVER_SECRET", secret)
    license_path = write_license(
        tmp_path, f"{LOCAL_IP} ANY", *(f"{host} ANY" for host in REMOTE_IPS)
    )
    args = ["--license", str(license_path), "--listen", "--state-dir", str(tmp_path / "state")]
    assert main(args) == 2
    error = capsys.readouterr().err
    assert re.search(message, error)
    assert not secret or secret not in error


def test_options_file_errors_are_printed_before_node_starts(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    license_path = write_license(tmp_path, *(f"127.0.0.{number} 1" for number in (1, 2, 3)))
    options = tmp_path / "options"
    options.write_text("MAX many X USER bob\n", encoding="ascii")
    # The wrong host ID makes the command exit instead of serving.
    args = ["--license", str(license_path), "--node", "primary", "--hostid", "9"]
    assert main([*args, "--options", str(options), "--state-dir", str(tmp_path / "state")]) == 2
    assert f"{options}, line 1, column 5: error: " in capsys.readouterr().err


def test_simulation_notice_is_printed_only_for_remote_hosts(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Without ``--listen``, a license's remote hosts are simulated on loopback addresses."""
    license_path = write_license(tmp_path, f"{LOCAL_IP} 1", "lic2.example 2", "lic3.example 3")
    # The wrong host ID makes the command exit with one error line instead of serving.
    args = ["--license", str(license_path), "--node", "primary", "--hostid", "9"]
    assert main([*args, "--state-dir", str(tmp_path / "state")]) == 2
    notice, *error_lines = capsys.readouterr().err.splitlines()
    second, third = (host if can_bind(host) else LOCAL_IP for host in ("127.0.0.2", "127.0.0.3"))
    assert notice.startswith(f"Simulating lic2.example on {second}, lic3.example on {third}")
    assert "--listen" in notice
    assert len(error_lines) == 1

    license_path = write_license(tmp_path, *(f"127.0.0.{number} 1" for number in (1, 2, 3)))
    assert main([*args, "--state-dir", str(tmp_path / "state")]) == 2
    assert "Simulating" not in capsys.readouterr().err
