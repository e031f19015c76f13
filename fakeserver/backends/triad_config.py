"""Turn arguments or a license file into the addresses and settings of three nodes (T10-T13)."""

from __future__ import annotations

import math
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from fakeserver.backends.capacity import describe_memory_shortage
from fakeserver.model.config import GRANT_MODES, NodeSettings, check_loopback
from fakeserver.model.errors import FakeTriadError
from fakeserver.model.node_config import REPLICATED
from fakeserver.model.timing import DEFAULT_HEARTBEAT_S, check_ttl, default_ttl_s
from fakeserver.runtime.license_source import read_options
from palclient import __version__
from palclient.errors import LicenseFileError
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine
from palserver.model.addresses import is_loopback
from palserver.model.roles import Role
from palserver.model.timing import DEFAULT_HEARTBEAT_INTERVAL_S

StrPath = str | os.PathLike[str]
LicenseFiles = StrPath | Sequence[StrPath]

Address = tuple[str, int | None]
"""A host and a port.

Port 0 means any free port; None means the first free one of 27000 to 27009.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class TriadOptions:
    """The arguments of ``FakeTriad`` that configure its nodes; see there.

    ``is_on_network`` is for nodes that serve on the hosts of the license file.
    """

    features: Mapping[str, int] | None = None
    license_file: LicenseFiles | None = None
    options_file: StrPath | None = None
    hostids: Sequence[str] | None = None
    hosts: Sequence[str] | None = None
    ports: Sequence[int] | None = None
    primary_is_master: bool = True
    heartbeat_s: float = DEFAULT_HEARTBEAT_S
    ttl_s: float | None = None
    fsync: bool = False
    grants: str = REPLICATED
    is_on_network: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TriadConfig:
    """The configuration of a triad, from arguments or from a license file.

    Attributes:
        addresses: in role order.
        of_role: the members of ``NodeSettings`` that differ between the nodes.
        common: those that are equal.
    """

    features: Mapping[str, int]
    addresses: tuple[Address, ...]
    primary_is_master: bool
    interval_s: float = DEFAULT_HEARTBEAT_INTERVAL_S
    role_settings: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    options_file: str | None = None
    license_text: str | None = None
    shared_settings: Mapping[str, Any] = field(default_factory=dict)

    @property
    def ttl_s(self) -> float:
        """How long a lease lasts after a renewal, in seconds."""
        return float(self.shared_settings["ttl_s"])

    def build_node_settings(self, *, role: str, **members: Any) -> NodeSettings:
        """Return the settings of a node, given the values that are known only at the start."""
        return NodeSettings(
            role=role, **self.shared_settings, **self.role_settings.get(role, {}), **members
        )


def build_triad_config(options: TriadOptions) -> TriadConfig:
    """Check the arguments, and return the configuration of the triad.

    Raises:
        ValueError: an argument is out of range.
        FakeTriadError: no triad can start with the license file.
    """
    heartbeat_s = _to_float_or_nan(options.heartbeat_s)
    if not heartbeat_s > 0:
        raise ValueError(f"heartbeat_s must be a number above 0, got {options.heartbeat_s!r:.60}.")
    ttl_s = None if options.ttl_s is None else _to_float_or_nan(options.ttl_s)
    if ttl_s is not None and math.isnan(ttl_s):
        raise ValueError(f"ttl_s must be a number of seconds, got {options.ttl_s!r:.60}.")
    if options.grants not in GRANT_MODES:
        raise ValueError(
            f"grants must be one of {', '.join(GRANT_MODES)}, not {options.grants!r:.60}."
        )
    config = (
        _config_from_arguments(options)
        if options.license_file is None
        else _config_from_license(options, options.license_file)
    )
    interval_s = max(config.interval_s, 1.0)  # T10: 0 counts as 1
    # The argument is for an interval of 20 s.
    heartbeat_s *= interval_s / DEFAULT_HEARTBEAT_INTERVAL_S
    if ttl_s is not None:
        check_ttl(ttl_s, heartbeat_s, interval_s)
    options_file = config.options_file if options.options_file is None else options.options_file
    common = {
        "features": config.features,
        "heartbeat_s": heartbeat_s,
        "interval_s": interval_s,
        "ttl_s": default_ttl_s(heartbeat_s, interval_s) if ttl_s is None else ttl_s,
        "primary_is_master": config.primary_is_master,
        "fsync": options.fsync,
        "grants": options.grants,
        "software": f"fakeserver/{__version__}",
        "options_file": None if options_file is None else str(Path(options_file).absolute()),
    }
    return replace(config, shared_settings=common)


def _to_float_or_nan(number: Any) -> float:
    """Convert a finite number of any type to float. Return NaN for anything else."""
    try:
        value = math.nan if isinstance(number, bool | str | bytes) else float(number)
    except (TypeError, ValueError, OverflowError):
        return math.nan
    return value if math.isfinite(value) else math.nan


# --- by arguments ---------------------------------------------------------------------------------


def _config_from_arguments(options: TriadOptions) -> TriadConfig:
    features = validate_features(options.features)
    if options.hostids is not None:
        raise ValueError("hostids are for a license_file; pass one, or omit hostids.")
    hosts = ("127.0.0.1",) * 3 if options.hosts is None else tuple(options.hosts)
    ports = (0, 0, 0) if options.ports is None else tuple(options.ports)
    _validate_addresses(hosts, ports)
    return TriadConfig(
        features=features,
        addresses=tuple(zip(hosts, ports, strict=True)),
        primary_is_master=options.primary_is_master,
    )


def validate_features(features: Mapping[str, int] | None) -> dict[str, int]:
    """Return the seats of each pool. Raises ValueError for an invalid number of seats."""
    # May have any type in untyped programs.
    given: Any = features or {}
    if not isinstance(given, Mapping):
        got = f"{given!r:.80}"
        raise ValueError(  # noqa: TRY004 - one class for all wrong arguments
            f'features must be names with numbers of seats, such as {{"X": 5}}, not {got}.'
        )
    pools: dict[str, int] = {}
    for feature, seats in given.items():
        number = _to_float_or_nan(seats)
        if not number >= 1 or number != int(number):
            raise ValueError(f"features[{feature!r}] must be a number of seats, not {seats!r:.60}.")
        pools[feature] = int(number)
    if shortage := describe_memory_shortage(sum(pools.values())):
        raise ValueError(f"features name {shortage}.")
    return pools


def _validate_addresses(hosts: Sequence[str], ports: Sequence[int | None]) -> None:
    for host in hosts:
        check_loopback(host)
    if len(hosts) != 3 or len(ports) != 3:
        raise ValueError(f"A triad has 3 hosts and 3 ports, got {len(hosts)} and {len(ports)}.")


# --- by license file ------------------------------------------------------------------------------


def _config_from_license(options: TriadOptions, license_file: LicenseFiles) -> TriadConfig:
    """Configure the triad by the SERVER lines of its license files.

    The order of the first file's lines is also that of ``hosts``, ``ports`` and ``hostids``.
    """
    from fakeserver.model.license_files import resolve_server_order
    from palserver.licensing.rules.pool_lines import build_pool_lines

    if options.features:
        raise ValueError("Use either features or license_file, not both.")
    paths = _resolve_license_paths(license_file)
    files = [read_triad_license(path) for path in paths]
    machines = files[0].servers
    addresses = _choose_addresses(machines, options)
    order, agree = resolve_server_order(files)
    at = [machines.index(server) for server in order]
    hostids = options.hostids or [server.hostid for server in machines]
    if len(hostids) != 3:
        raise ValueError(f"A triad has three host IDs, not {len(hostids)}.")
    pools = build_pool_lines(files[0], strict=False)
    features = {feature: sum(line.seats for line in lines) for feature, lines in pools.items()}
    if shortage := describe_memory_shortage(sum(features.values())):
        raise FakeTriadError(f"{files[0].path} licenses {shortage}.")
    return TriadConfig(
        features=features,
        addresses=tuple(addresses[index] for index in at),
        primary_is_master=files[0].primary_is_master,
        interval_s=float(files[0].heartbeat_interval_s),
        role_settings={
            role.value: {
                "license_file": paths[index % len(paths)],
                "hostids": tuple(hostids[index].split()),
                "names": (machines[index].host,),
                "has_order_mismatch": not agree,
            }
            for role, index in zip(Role, at, strict=True)
        },
        options_file=_find_vendor_options(files[0]),
        license_text=files[0].text,
    )


def _resolve_license_paths(license_file: LicenseFiles) -> list[str]:
    given = [license_file] if isinstance(license_file, str | os.PathLike) else list(license_file)
    if len(given) not in {1, 3}:
        raise ValueError(f"license_file must be one file, or one for each node, got {len(given)}.")
    return [str(Path(path).absolute()) for path in given]


def read_triad_license(path: str) -> LicenseFile:
    """Read a license file with three SERVER lines.

    Raises:
        FakeTriadError: the SERVER lines do not define a triad (T12).
        LicenseFileError: the file cannot be read.
    """
    from fakeserver.model.license_files import validate_triad_license
    from palclient.licenses.file.reader import read_license_file

    read = read_license_file(path)
    reason = validate_triad_license(read)
    if reason is not None:
        raise FakeTriadError(str(reason))
    return read


def _choose_addresses(machines: Sequence[ServerLine], options: TriadOptions) -> list[Address]:
    if options.is_on_network:
        return [(server.host, server.port) for server in machines]
    hosts = _map_to_loopback(machines) if options.hosts is None else list(options.hosts)
    ports = [server.port for server in machines] if options.ports is None else list(options.ports)
    _validate_addresses(hosts, ports)
    return list(zip(hosts, ports, strict=True))


def format_loopback_notice(license_file: str) -> str:
    """Return a line that lists the hosts replaced by loopback addresses; empty for none."""
    servers = read_triad_license(license_file).servers
    played = dict(zip([server.host for server in servers], _map_to_loopback(servers), strict=True))
    moved = ", ".join(f"{host} on {at}" for host, at in played.items() if host != at)
    return moved and (
        f"Playing {moved}, for this machine only. To serve on the network, run `python -m"
        " fakeserver --license FILE --listen` on each host."
    )


def list_file_warnings(options_file: str | None, license_file: str | None) -> list[str]:
    """Return the problems of the nodes' options file, and what they do not enforce of both."""
    from fakeserver.model.license_files import list_unenforced_settings

    try:
        read = read_triad_license(license_file) if license_file else None
        if options_file is None and read:
            options_file = _find_vendor_options(read)
        options = read_options(options_file)
    except (FakeTriadError, LicenseFileError):
        # The nodes refuse a file that cannot be read, and give the reason.
        return []
    problems = [f"{options_file}, {problem}" for problem in options.problems] if options else []
    return problems + list_unenforced_settings(read, options)


def _map_to_loopback(servers: Sequence[ServerLine]) -> list[str]:
    """Return a loopback address for each server: its own, if that is a loopback address."""
    return [
        server.host if is_loopback(server.host) else f"127.0.0.{number}"
        for number, server in enumerate(servers, start=1)
    ]


def _find_vendor_options(license_file: LicenseFile) -> str | None:
    """Return the path of the options file in the VENDOR line, if the file exists."""
    named: Iterable[str] = (vendor.options for vendor in license_file.vendors if vendor.options)
    paths = (Path(license_file.path or "").parent / name for name in named)
    return next((str(path) for path in paths if path.is_file()), None)
