"""The configuration of an etcd cluster with a member on each machine of a license. No I/O."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from palclient.errors import ConfigError

CA_FILE = "etcd-ca.pem"
DEFAULT_PORT = 2379
ELECTION_TIMEOUT_MS = 500
"""How long etcd's members wait for their silent leader before they elect another.

It is half of etcd's default. When etcd's leader fails, there is thus a new one before the master's
etcd lease of 3 s ends, and the master can go on.
"""

MAX_ELECTION_TIMEOUT_MS = 5_000

MemberConfig = Mapping[str, str | int | Mapping[str, str | bool]]


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdMember:
    """The address of one of a triad's three etcd processes.

    It serves etcd's clients on ``port``, and the other etcd members on ``port + 1``.

    ``key`` is the public key on its machine's SERVER line, if the triad derives its TLS
    certificates for etcd from those public keys. Otherwise it is empty.
    """

    name: str
    host: str
    port: int
    public_key: str = ""

    @property
    def certificate_file(self) -> str:
        """The name of the file with this etcd member's certificate and private key."""
        return f"{self.name}-etcd.pem"

    def url(self, *, for_peers: bool = False, host: str = "") -> str:
        """Return this etcd member's URL for clients, or with ``for_peers`` for the other members.

        If ``host`` is given, the URL has that host instead of the member's own.
        """
        host = host or self.host
        return f"https://{f'[{host}]' if ':' in host else host}:{self.port + for_peers}"


def build_members(hosts: Sequence[str], port: int = DEFAULT_PORT) -> list[EtcdMember]:
    """Return the three etcd members for the hosts of the SERVER lines. Raises ConfigError.

    Members on the same host get different names and ports.
    """
    if len(hosts) != 3:
        advice = "A single server needs no etcd. For a triad, ask the publisher for a license."
        raise ConfigError(f"The license has {len(hosts)} SERVER lines, not 3.", advice=advice)
    members: list[EtcdMember] = []
    for host in [each.strip("[]").lower() for each in hosts]:
        if host == "this_host" or not re.fullmatch(r"[\w:][\w.:-]*", host, re.ASCII):
            advice = "On each SERVER line, write the name under which the others reach that host."
            raise ConfigError(f"etcd cannot use the host {host!r}.", advice=advice)
        before = sum(each.host == host for each in members)
        name = host.replace(":", "_") + (f"-{before + 1}" if before else "")
        members.append(EtcdMember(name=name, host=host, port=port + 2 * before))
    return members


def reconcile_members(known: Sequence[EtcdMember], named: Sequence[EtcdMember]) -> list[EtcdMember]:
    """Return the etcd members that a running server must use after it has reread a new license.

    ``known`` are the members in use so far, and ``named`` are the members of the new license. The
    result is normally ``named``. But when the new license only renames a machine, so that its
    public key is the same, the old host name is kept. That machine's TLS certificate is valid only
    for the old name until it restarts.
    """
    keys = [each.public_key for each in known]
    return [known[keys.index(e.public_key)] if keys.count(e.public_key) == 1 else e for e in named]


def listen_address(host: str) -> str:
    """Return the IP address on which the etcd member for ``host`` listens by default.

    An IP address is returned as it is, and ``localhost`` gives 127.0.0.1. Any other name gives
    0.0.0.0, since etcd cannot listen on a host name.
    """
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return "127.0.0.1" if host == "localhost" else "0.0.0.0"  # noqa: S104


def election_timeout_ms(lease_s: int) -> int:
    """Return etcd's election timeout in milliseconds, for etcd leases of ``lease_s`` seconds.

    The timeout is how long etcd's members wait for a silent leader before they elect another. It is
    500 ms for an etcd lease of 3 s, and 1,500 ms for one of 11 s.
    """
    # A site that chooses a long etcd lease probably has a slow network. There the timeout must be
    # longer too, since etcd needs it to be ten round trips between its members.
    return min(MAX_ELECTION_TIMEOUT_MS, ELECTION_TIMEOUT_MS * max(1, lease_s // 3))


def leader_change_delay_s(lease_s: int) -> float:
    """Return how many seconds longer a failover takes if etcd's leader fails with the master.

    The result is three of etcd's election timeouts plus 0.5 s. The timeout is `election_timeout_ms` for an
    etcd lease of ``lease_s`` seconds, but at least etcd's default of 1 s. For example, a
    ``lease_s`` of 3 gives 3 * 1 + 0.5 = 3.5 s.
    """
    # etcd needs up to two timeouts to elect a new leader, which then extends all etcd leases by one
    # more timeout. It takes another 0.5 s to remove an etcd lease that has ended.
    return 3 * max(1.0, election_timeout_ms(lease_s) / 1000) + 0.5


def build_member_config(
    own: EtcdMember,
    members: Sequence[EtcdMember],
    *,
    data_dir: Path,
    ca: Path,
    cert: Path,
    key: Path,
    join: bool,
    timeout_ms: int = ELECTION_TIMEOUT_MS,
) -> MemberConfig:
    """Return the settings of the etcd member ``own``, named as in etcd's configuration file.

    With ``joins``, the member enters a running cluster instead of founding a new one.
    """
    listen = listen_address(own.host)
    security: dict[str, str | bool] = {
        "cert-file": str(cert),
        "key-file": str(key),
        "trusted-ca-file": str(ca),
        "client-cert-auth": True,
    }
    return {
        "name": own.name,
        "data-dir": str(data_dir),
        "listen-client-urls": own.url(host=listen),
        "advertise-client-urls": own.url(),
        "listen-peer-urls": own.url(for_peers=True, host=listen),
        "initial-advertise-peer-urls": own.url(for_peers=True),
        "initial-cluster": ",".join(f"{each.name}={each.url(for_peers=True)}" for each in members),
        "initial-cluster-state": "existing" if join else "new",
        "initial-cluster-token": "palserver",
        "heartbeat-interval": timeout_ms // 10,
        "election-timeout": timeout_ms,
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": "5m",
        # Otherwise a member keeps 100,000 writes in memory.
        "snapshot-count": 10_000,
        # In the configuration file of etcd 3.4, both are off by default.
        "enable-grpc-gateway": True,
        "pre-vote": True,
        "client-transport-security": security,
        "peer-transport-security": security,
    }


def format_yaml(configuration: MemberConfig) -> list[str]:
    """Return an etcd member's settings as the lines of a YAML file for ``etcd --config-file``."""
    lines = []
    for name, value in configuration.items():
        if isinstance(value, Mapping):
            lines += [f"{name}:", *(f"  {line}" for line in format_yaml(value))]
        else:
            lines.append(f"{name}: {json.dumps(value, ensure_ascii=False)}")
    return lines
