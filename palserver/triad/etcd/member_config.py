"""Configure an etcd cluster with one member per SERVER line of the license. No I/O."""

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
"""Half of etcd's default, so that a new leader is elected within the master's 3 s etcd lease."""

MAX_ELECTION_TIMEOUT_MS = 5_000

MemberConfig = Mapping[str, str | int | Mapping[str, str | bool]]


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdMember:
    """The identity and address of one of a triad's etcd members.

    Attributes:
        port: The client port. The peer port is ``port + 1``.
        public_key: The key on the SERVER line if TLS certificates are derived from it, else "".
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
        """Return the member's client or peer URL, optionally with a different ``host``."""
        host = host or self.host
        return f"https://{f'[{host}]' if ':' in host else host}:{self.port + for_peers}"


def build_members(hosts: Sequence[str], port: int = DEFAULT_PORT) -> list[EtcdMember]:
    """Define an etcd member for each of the license's three SERVER hosts. Raises ConfigError.

    Members that share a host get distinct names and port pairs.
    """
    if len(hosts) != 3:
        advice = (
            "A single server does not need etcd. Ask the publisher if you need a triad license."
        )
        raise ConfigError(f"A triad needs 3 SERVER lines, found {len(hosts)}.", advice=advice)
    members: list[EtcdMember] = []
    for host in [raw_host.strip("[]").lower() for raw_host in hosts]:
        if host == "this_host" or not re.fullmatch(r"[\w:][\w.:-]*", host, re.ASCII):
            advice = "On each SERVER line, use a host name that the other servers can reach."
            raise ConfigError(f"etcd cannot use the host {host!r}.", advice=advice)
        duplicates = sum(member.host == host for member in members)
        name = host.replace(":", "_") + (f"-{duplicates + 1}" if duplicates else "")
        members.append(EtcdMember(name=name, host=host, port=port + 2 * duplicates))
    return members


def reconcile_members(
    current: Sequence[EtcdMember], licensed: Sequence[EtcdMember]
) -> list[EtcdMember]:
    """Return the etcd members to use after a new license is loaded into a running server.

    A machine that was only renamed (its public key is unchanged) keeps its current entry, because
    its TLS certificate is only valid for the old host name until it restarts.
    """
    members = []
    for member in licensed:
        same_key = [old for old in current if old.public_key == member.public_key]
        members.append(same_key[0] if len(same_key) == 1 else member)
    return members


def listen_address(host: str) -> str:
    """Return the default bind address for ``host``. etcd cannot bind to a host name."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return "127.0.0.1" if host == "localhost" else "0.0.0.0"  # noqa: S104


def election_timeout_ms(lease_s: int) -> int:
    """Scale etcd's election timeout to the master's lease: 500 ms for 3 s, 1,500 ms for 11 s."""
    # A long lease suggests a slow network, and etcd needs a timeout of at least ten round trips.
    return min(MAX_ELECTION_TIMEOUT_MS, ELECTION_TIMEOUT_MS * max(1, lease_s // 3))


def leader_change_delay_s(lease_s: int) -> float:
    """Return how much longer a failover takes if etcd's leader fails along with the master."""
    # An election takes up to two timeouts (assume at least etcd's default of 1 s). The new leader
    # extends all leases by a third timeout, and needs another 0.5 s to revoke an expired one.
    return 3 * max(1.0, election_timeout_ms(lease_s) / 1000) + 0.5


def build_member_config(
    local: EtcdMember,
    members: Sequence[EtcdMember],
    *,
    data_dir: Path,
    ca: Path,
    cert: Path,
    key: Path,
    join: bool,
    timeout_ms: int = ELECTION_TIMEOUT_MS,
) -> MemberConfig:
    """Return the contents of etcd's configuration file for the ``local`` member.

    With ``join``, the member joins an existing cluster instead of bootstrapping a new one.
    """
    listen = listen_address(local.host)
    security: dict[str, str | bool] = {
        "cert-file": str(cert),
        "key-file": str(key),
        "trusted-ca-file": str(ca),
        "client-cert-auth": True,
    }
    return {
        "name": local.name,
        "data-dir": str(data_dir),
        "listen-client-urls": local.url(host=listen),
        "advertise-client-urls": local.url(),
        "listen-peer-urls": local.url(for_peers=True, host=listen),
        "initial-advertise-peer-urls": local.url(for_peers=True),
        "initial-cluster": ",".join(
            f"{member.name}={member.url(for_peers=True)}" for member in members
        ),
        "initial-cluster-state": "existing" if join else "new",
        "initial-cluster-token": "palserver",
        "heartbeat-interval": timeout_ms // 10,
        "election-timeout": timeout_ms,
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": "5m",
        # Otherwise a member keeps 100,000 writes in memory.
        "snapshot-count": 10_000,
        # etcd 3.4 disables these two by default when it uses a configuration file.
        "enable-grpc-gateway": True,
        "pre-vote": True,
        "client-transport-security": security,
        "peer-transport-security": security,
    }


def format_yaml(configuration: MemberConfig) -> list[str]:
    """Format a member's configuration as YAML lines for ``etcd --config-file``."""
    lines = []
    for name, value in configuration.items():
        if isinstance(value, Mapping):
            lines += [f"{name}:", *(f"  {line}" for line in format_yaml(value))]
        else:
            lines.append(f"{name}: {json.dumps(value, ensure_ascii=False)}")
    return lines
