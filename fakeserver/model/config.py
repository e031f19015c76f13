"""The settings with which a node process starts."""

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
"""At a change of master, the next one knows the grants (G2), or it starts empty (G5, E9)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCredentials:
    """What a node proves its identity with; each is empty if it has none. ``repr`` hides secrets.

    Attributes:
        secret: Shared by the nodes of the triad.
        signing_key: The private key for replies, 64 hexadecimal digits.
        license_text: The license that contains the public key.
        certificate: Path of a PEM file with the certificate for TLS, and the private key.
        key_file: Path of the private key, if that is in another file.
        ca_file: Path of the CA certificate with which the nodes verify each other.
        access_key: What clients need for a checkout, a loan or the usage report.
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
    """One node of a triad. Times in seconds.

    Attributes:
        triad: ``(host, port)`` of the three nodes in role order.
        folder: The node's own folder.
        is_persistent: The folder outlives the triad, so it must survive a power cut.
        options_file: Path of the options file, or None.
        license_file: Path of a license file, read for a machine that has ``hostids``, or None.
        interval_s: The license file's interval, which ``heartbeat_s`` stands for.
        has_order_mismatch: The three license files order their SERVER lines differently (T11).
        grants: One of ``GRANT_MODES``.
        credentials: What it proves its identity with.
        names: Host names of this node, in addition to those in ``triad``.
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
        """E, in seconds (T10)."""
        return failover_s(self.heartbeat_s, self.interval_s)

    def to_json(self) -> dict[str, object]:
        """Return the members for `from_json` in another process."""
        return asdict(self)

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> NodeSettings:
        """Read what `to_json` returned, after JSON turned its tuples into lists."""
        triad = tuple((host, port) for host, port in fields["triad"])
        hostids, names = tuple(fields["hostids"]), tuple(fields["names"])
        credentials = NodeCredentials(**fields["credentials"])
        read = {"triad": triad, "hostids": hostids, "names": names, "credentials": credentials}
        return cls(**{**fields, **read})


def check_loopback(host: str) -> None:
    """Raise ValueError for a host that is not an address of the loopback interface."""
    if not is_loopback(host):
        raise ValueError(
            f"A fake server must listen on a loopback address such as 127.0.0.1, got {host!r};"
            " it trusts every client."
        )
