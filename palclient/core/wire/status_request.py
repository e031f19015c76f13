"""The request for the status of one node, and its reply."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, NamedTuple

from palclient.core.flow import NO_FEATURES, HttpResponse
from palclient.core.wire.json_fields import (
    MAX_TEXT,
    as_object,
    read_array,
    read_printable,
    read_role,
    read_seconds,
)
from palclient.core.wire.protocol import NodeInfo
from palclient.models import Role
from palclient.text.excerpt import escape_unprintable

# The maximum number of configuration digests, warnings or advice texts read from a status.
MAX_LIST_ITEMS = 10


class StatusReply(NamedTuple):
    """What a node reports about itself and its triad.

    A newer server may send a ``state`` that this client does not know, which is treated as not
    being master. All fields except ``sender`` are copied to `NodeStatus` by name.
    """

    sender: NodeInfo
    state: str
    quorum: bool
    master: Role | None
    triad: tuple[str, ...]
    primary_is_master: bool
    heartbeat_interval_s: float
    failover_s: float
    software: str
    server_time: str = ""
    configuration: tuple[tuple[str, str], ...] = ()
    hears: tuple[Role | None, ...] | None = None
    warnings: tuple[tuple[str, str], ...] = ()
    advice: tuple[str, ...] = ()

    @property
    def is_master(self) -> bool:
        """Whether the node reports that it is master and has a quorum."""
        return self.state == "master" and self.quorum


class StatusRequest:
    """A request for a node's own status."""

    name: ClassVar[str] = "status"
    ids: ClassVar[tuple[str, ...]] = ()
    features: ClassVar[Mapping[str, str]] = NO_FEATURES

    def to_http(self) -> tuple[str, str, None]:
        """Return the HTTP method and path of the status request, which has no body."""
        return "GET", "/v1/status", None

    def parse_reply(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> StatusReply | None:
        """Parse a node's status from a JSON body; return None if the HTTP status is not 200."""
        if response.status != 200:
            return None
        return StatusReply(
            sender=sender,
            state=read_printable(body, "state"),
            quorum=body.get("quorum") is True,
            master=read_role(body, "master"),
            triad=read_array(body, "triad", _read_server_name),
            primary_is_master=body.get("primary_is_master") is True,
            heartbeat_interval_s=read_seconds(body, "heartbeat_interval_s", 0.0),
            failover_s=read_seconds(body, "failover_s", 0.0),
            software=read_printable(body, "software", ""),
            server_time=read_printable(body, "server_time", ""),
            configuration=_read_digests(body.get("configuration", {})),
            hears=read_array(body, "hears", _read_role) if "hears" in body else None,
            warnings=read_array(body, "warnings", _read_warning)[:MAX_LIST_ITEMS],
            advice=read_array(body, "advice", _read_advice)[:MAX_LIST_ITEMS],
        )


def _read_digests(value: Any) -> tuple[tuple[str, str], ...]:
    digests = as_object(value, "configuration")
    names = sorted(digests)[:MAX_LIST_ITEMS]
    return tuple(
        (escape_unprintable(name, limit=MAX_TEXT), read_printable(digests, name)) for name in names
    )


def _read_warning(value: Any) -> tuple[str, str]:
    warning = as_object(value, "warnings")
    return read_printable(warning, "kind"), read_printable(warning, "text")


def _read_advice(value: Any) -> str:
    return read_printable({"advice": value}, "advice")


def _read_role(value: Any) -> Role | None:
    return read_role({"hears": value}, "hears")


def _read_server_name(value: Any) -> str:
    return read_printable({"triad": value}, "triad")
