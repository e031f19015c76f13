"""The startup settings of a node process."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from fakeserver.model.node_config import FLEXNET, REPLICATED
from palserver.model.addresses import is_loopback
from palserver.model.roles import ROLES
from palserver.model.timing import DEFAULT_HEARTBEAT_INTERVAL_S, failover_s

DEFAULT_VENDOR = "palisade"
"""The vendor daemon of a triad without a license file."""

GRANT_MODES = (REPLICATED, FLEXNET)
"""Whether a new master keeps the existing grants (G2) or starts empty (G5, E9)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCredentials:
    """A node's keys and certificates. Unused fields are empty, and ``repr`` hides secrets.

    Attributes:
        secret: The shared secret that authenticates peers.
        signing_key: The private key that signs responses, as 64 hexadecimal digits.
        license_text: The license that contains the public key.
        certificate: The path of a PEM file with the TLS certificate and private key.
        key_file: The path of the private key, if it is in a separate file.
        ca_file: The path of the CA certificate used to verify peers.
        access_key: The key that clients need to check out, borrow or query usage.
    """

    secret: str = field(default="", repr=False)
    signing_key: str = field(default="", repr=False)
    license_text: str = ""
    certificate: str = ""
    key_file: str = ""
    ca_file: str = ""
    access_key: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """The settings of one node, which are passed to its process as JSON.

    Attributes:
        triad: The ``(host, port)`` of each node, in role order.
        folder: The node's state directory.
        is_persistent: Whether the state outlives the triad, and must survive a power failure.
        hostids: The host IDs that ``license_file`` is validated against.
        interval_s: The license's heartbeat interval, which ``heartbeat_s`` simulates.
        has_order_mismatch: Whether the nodes' licenses order their SERVER lines differently (T11).
        grants: One of ``GRANT_MODES``.
        names: This node's host names, in addition to those in ``triad``.
    """

    role: str
    triad: tuple[tuple[str, int], ...]
    cluster: str
    features: Mapping[str, int]
    heartbeat_s: float
    ttl_s: float
    primary_is_master: bool
    folder: str
    fsync: bool
    software: str
    is_persistent: bool = True
    options_file: str | None = None
    license_file: str | None = None
    hostids: tuple[str, ...] = ()
    interval_s: float = DEFAULT_HEARTBEAT_INTERVAL_S
    has_order_mismatch: bool = False
    grants: str = REPLICATED
    credentials: NodeCredentials = NodeCredentials()
    names: tuple[str, ...] = ()

    @property
    def address(self) -> tuple[str, int]:
        """Where this node listens."""
        return self.triad[ROLES.index(self.role)]

    @property
    def failover_s(self) -> float:
        """How long the master can be unresponsive before it is replaced (T10)."""
        return failover_s(self.heartbeat_s, self.interval_s)

    def to_json(self) -> dict[str, object]:
        """Serialize the settings for `from_json` in another process."""
        return asdict(self)

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> NodeSettings:
        """Deserialize the output of `to_json`, converting lists back to tuples."""
        triad = tuple((host, port) for host, port in fields["triad"])
        hostids = tuple(fields["hostids"])
        names = tuple(fields["names"])
        credentials = NodeCredentials(**fields["credentials"])
        parsed = {"triad": triad, "hostids": hostids, "names": names, "credentials": credentials}
        return cls(**{**fields, **parsed})


def check_loopback(host: str) -> None:
    """Raise ValueError unless ``host`` is a loopback address."""
    if not is_loopback(host):
        raise ValueError(
            f"Cannot listen on {host!r}. A fake server trusts every client, so it must listen on a"
            " loopback address such as 127.0.0.1."
        )
