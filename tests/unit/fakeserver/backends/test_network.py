"""``python -m fakeserver --listen``: which SERVER line is for this machine (T12).

tests/system/hosts runs the servers on machines of their own.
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
from palclient.text.lexical import normalize_host
from palserver.model.roles import Role
from palserver.wire.codec import Refused
from palserver.wire.guard import RequestAuthorizer

HERE = "127.0.0.1"
# These are for documentation, and no machine has them (RFC 5737).
ELSEWHERE = ("198.51.100.1", "198.51.100.2")
OWN = ("0A0027000001",)


def license_file(folder: Path, *servers: str) -> Path:
    """Write a license with these SERVER lines."""
    path = folder / "license.dat"
    lines = [f"SERVER {server}" for server in servers]
    lines += ["VENDOR palisade", "FEATURE F palisade 1.0 permanent 5", ""]
    path.write_text("\n".join(lines), "ascii")
    return path


def found(folder: Path, *servers: str, node: str | None = None) -> ResolvedServerHost:
    """Return the host that a machine with the host ID ``OWN`` finds to be itself."""
    options = TriadOptions(license_file=license_file(folder, *servers), is_on_network=True)
    return find_local_host(build_triad_config(options), OWN, node)


@pytest.mark.parametrize("hostid", [*OWN, "ANY", f"INTERNET={HERE}", f"0A0027000009 {OWN[0]}"])
@pytest.mark.parametrize("node", [None, "secondary"])
def test_the_role_follows_from_address_and_host_id(
    tmp_path: Path, hostid: str, node: str | None
) -> None:
    """With ``--node`` or without."""
    if " " in hostid:
        hostid = f'"{hostid}"'
    servers = (f"{ELSEWHERE[0]} ANY 27000", f"{HERE} {hostid} 27001", f"{ELSEWHERE[1]} ANY 27000")
    host = found(tmp_path, *servers, node=node)
    assert host.role == Role.SECONDARY
    assert host.name == HERE
    assert host.port == 27001
    assert host.local_address == HERE


@pytest.mark.parametrize(
    "own_lines, node, said",
    [
        ([f"{HERE} 0A0027000009"], None, f"{HERE} requires host ID 0A0027000009.*{OWN[0]} .-9"),
        ([f"{HERE} ANY"], "secondary", f"{HERE} .*the primary, not the secondary"),
        (["198.51.100.3 ANY"], None, "resolves to this machine: 198.51"),
        (["no..where ANY"], None, r"no..where \(unknown host\)"),
        (["localhost ANY"], None, "the other servers cannot reach"),
    ],
)
def test_a_machine_that_fits_no_line_is_told_why(
    tmp_path: Path, own_lines: list[str], node: str | None, said: str
) -> None:
    """Each has its own words."""
    with pytest.raises(FakeTriadError, match=said):
        found(tmp_path, *own_lines, *(f"{host} ANY" for host in ELSEWHERE), node=node)


def test_a_machine_with_several_lines_needs_the_role(tmp_path: Path) -> None:
    """As when a triad is tried on one machine."""
    servers = [f"{HERE} ANY {port}" for port in (27000, 27001, 27002)]
    with pytest.raises(FakeTriadError, match="--node: primary, secondary, tertiary"):
        found(tmp_path, *servers)
    assert found(tmp_path, *servers, node="tertiary").port == 27002


def test_the_name_of_this_machine_is_a_host_id() -> None:
    """A given one replaces only the Ethernet addresses."""
    assert list_local_hostids(OWN) == (*OWN, f"HOSTNAME={socket.gethostname()}")


@pytest.mark.parametrize(
    "secret, said",
    [
        ("", "shared secret.*Set FAKESERVER_SECRET"),
        ("short", "at least 16"),
    ],
)
def test_without_a_common_secret_nothing_listens(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    secret: str,
    said: str,
) -> None:
    """Each machine would create another one, and the servers would refuse each other."""
    monkeypatch.setenv("FAKESERVER_SECRET", secret)
    file = license_file(tmp_path, f"{HERE} ANY", *(f"{host} ANY" for host in ELSEWHERE))
    given = ["--license", str(file), "--listen", "--state-dir", str(tmp_path / "state")]
    assert main(given) == 2
    error = capsys.readouterr().err
    assert re.search(said, error)
    assert not secret or secret not in error


def test_a_node_prints_the_problems_of_its_options_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """G7: before anything starts; this node does not start, as it has another host ID."""
    file = license_file(tmp_path, *(f"127.0.0.{number} 1" for number in (1, 2, 3)))
    options = tmp_path / "options"
    options.write_text("MAX many X USER bob\n", encoding="ascii")
    given = ["--license", str(file), "--node", "primary", "--hostid", "9"]
    assert main([*given, "--options", str(options), "--state-dir", str(tmp_path / "state")]) == 2
    assert f"{options}, line 1, column 5: error: " in capsys.readouterr().err


def test_without_listen_it_says_what_it_plays(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """One line, before anything starts; this node does not start, as it has another host ID."""
    file = license_file(tmp_path, f"{HERE} 1", "lic2.example 2", "lic3.example 3")
    given = ["--license", str(file), "--node", "primary", "--hostid", "9"]
    assert main([*given, "--state-dir", str(tmp_path / "state")]) == 2
    first, *others = capsys.readouterr().err.splitlines()
    assert first.startswith("Simulating lic2.example on 127.0.0.2, lic3.example on 127.0.0.3")
    assert "--listen" in first
    assert len(others) == 1
    file = license_file(tmp_path, *(f"127.0.0.{number} 1" for number in (1, 2, 3)))
    assert main([*given, "--state-dir", str(tmp_path / "state")]) == 2
    assert "Simulating" not in capsys.readouterr().err


@pytest.mark.parametrize(
    "name",
    [
        "10.77.0.1",
        "lic1",
        "localhost",
        "lic1.corp.example",
        "LIC1.corp.example.",
        "[2001:db8:0::7]",
        "192.0.2.9",  # behind NAT
    ],
)
def test_a_node_on_the_network_knows_its_names(name: str) -> None:
    """A page of the web that leads to it has another one."""
    names = ("10.77.0.1", "Lic1.corp.example", "2001:db8::7")
    guard = RequestAuthorizer(names=frozenset(map(normalize_host, names)))
    guard.check_host_and_origin([(b"host", f"{name}:27000".encode())])
    for stranger in ("10.77.0.2.web.example", "lic1.web.example", "wiki"):
        guard.check_host_and_origin([(b"host", stranger.encode()), (b"sec-palclient", b"1")])
        with pytest.raises(Refused, match="is not this license server"):
            guard.check_host_and_origin([(b"host", stranger.encode())])


@pytest.mark.parametrize("origin", [b"null", b"file://", b"http://wiki", b"http://localhost:3000"])
def test_a_node_refuses_each_other_origin(origin: bytes) -> None:
    host = b"host", b"localhost:27000"
    RequestAuthorizer().check_host_and_origin([host, (b"origin", b"http://localhost:27000")])
    with pytest.raises(Refused, match="Origin"):
        RequestAuthorizer().check_host_and_origin([host, (b"origin", origin)])
