"""``servers.json``: the present and former servers that a server remembers in its state folder.

A *former server* is one that an earlier license named and the present one does not. For example,
when a triad is reduced to a single server, the other two become former servers. So does a machine
that was replaced, or from which the state folder was copied. A former server may still grant the
same seats; `former_servers` decides what to do then.

``waits.json`` records for which former servers this one still waits. Release 0.6.0 updates only
``servers.json``, so ``waits.json`` repeats the former servers and is ignored if they differ.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from palclient.licenses.file.hostid import normalize_hostid
from palclient.licenses.file.server_lines import ServerLine
from palserver.config.host.machine import get_server_host
from palserver.model.addresses import format_server_name
from palserver.model.timing import HOUR_S
from palserver.state_dir.json_file import read_json, write_json

SERVER_HISTORY_FILE = "servers.json"
WAITS_FILE = "waits.json"
FORMAT_VERSION = 1

DAY_S = 24 * HOUR_S
RETENTION_S = 400 * DAY_S
"""How long a former server is remembered after it was last seen serving the same seats."""

MAX_PREVIOUS_SERVERS = 30
MAX_LOCAL_ADDRESSES = 5

_DAMAGE = (OSError, ValueError, LookupError, TypeError, AttributeError, OverflowError)


class ServerIdentity(NamedTuple):
    """The address and identity of a server, as its SERVER line gives them.

    Attributes:
        address: Its ``port@host``, in lower case.
        machine: The host ID and the public key on the line, as one text. It is empty if the host ID
            is ``ANY`` and the line has no ``KEY``.
    """

    address: str
    machine: str = ""

    @classmethod
    def from_server_line(cls, server: ServerLine) -> ServerIdentity:
        """Return the ``port@host`` of a SERVER line, together with its host ID and public key."""
        words = [*sorted(map(normalize_hostid, server.hostid.split())), server.key or ""]
        address = format_server_name((get_server_host(server).lower(), server.port or 0))
        return cls(address, " ".join(word for word in words if word not in {"", "any"}))


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerHistory:
    """What a server remembers about the servers of its present license, and its former servers.

    The server asks these former servers whether they still grant the same seats. The fields are
    stored in the state folder, so they must keep their names.

    Attributes:
        lines: The SERVER lines at the last start or reread, with this server's own line first.
        former: Maps the ``port@host`` of each former server to the time at which it was last known
            to serve the same seats as this server.
        only_as_triad: The addresses of former servers that may share this server's cluster id
            although they have their own license. Such a server matters only while it is in a triad
            whose license names this server.
        own_addresses: Each ``port@host`` that this server has had, the present one last.
        cluster: The cluster id that this server had when its SERVER lines last changed.
        term: The highest term that a former server with that cluster id has reported, or a partner
            that served alone.
        awaited: The servers that became former ones after this server was last master or standby.
            It holds back only for these.
        dismissed: The former servers whose warning ``reread --force`` has dismissed.
    """

    lines: Sequence[ServerIdentity] = ()
    former: Mapping[str, float] = field(default_factory=dict)
    only_as_triad: Sequence[str] = ()
    own_addresses: Sequence[str] = ()
    cluster: str = ""
    term: int = 0
    awaited: frozenset[str] = frozenset()
    dismissed: frozenset[str] = frozenset()

    def with_current_servers(self, lines: Sequence[ServerIdentity], wall_s: float) -> ServerHistory:
        """Return this record of servers, updated for a start or reread with these SERVER lines.

        The first of ``lines`` is this server's own. A server becomes a former server if it was in
        the earlier lines and is missing from ``lines``.
        """
        if [*lines] == [*self.lines]:
            return self
        partners = {each.address for each in lines[1:]}
        former = {name: at_s for name, at_s in self.former.items() if name not in partners}
        # A partner with the same host ID and key is only spelled in another way.
        machines = {each.machine for each in lines[1:]} - {"", lines[0].machine}
        left = [
            each.address
            for each in self.lines[1:]
            if each.address not in partners and each.machine not in machines
        ]
        # The folder may be a copy, and the original may run on: even under the same name, or
        # under the name of a new partner.
        if self.lines and self.lines[0] != lines[0]:
            left.append(self.lines[0].address)
        former |= dict.fromkeys(left, wall_s)
        own = [each for each in self.own_addresses if each != lines[0].address]
        return replace(
            self,
            lines=tuple(lines),
            former=dict(sorted(former.items(), key=lambda item: item[1])[-MAX_PREVIOUS_SERVERS:]),
            only_as_triad=tuple(each for each in self.only_as_triad if each not in partners),
            own_addresses=(*own, lines[0].address)[-MAX_LOCAL_ADDRESSES:],
        ).with_awaited(left)

    def with_awaited(self, addresses: Collection[str]) -> ServerHistory:
        """Return a copy of this record in which the wait for these former servers has begun."""
        awaited = self.awaited.union(addresses).intersection(self.former)
        dismissed = self.dismissed.intersection(self.former) - awaited
        return replace(self, awaited=awaited, dismissed=dismissed)

    def with_waits_cleared(self) -> ServerHistory:
        """Return this record for a server that has become master or standby: all waits end."""
        return replace(self, awaited=frozenset())

    def without_servers(self, addresses: Collection[str]) -> ServerHistory:
        """Return a copy of this record that lacks the former servers at ``addresses``."""
        former = {name: at_s for name, at_s in self.former.items() if name not in addresses}
        awaited = self.awaited.difference(addresses)
        dismissed = self.dismissed.difference(addresses)
        return replace(self, former=former, awaited=awaited, dismissed=dismissed)

    def with_last_seen(self, seen: Collection[str], wall_s: float) -> ServerHistory:
        """Return this record, updated after the former servers were asked for their status.

        ``seen`` has the addresses of the former servers that answered and are licensed for the same
        seats. Their time of last contact becomes ``wall_s``, but at most once a day, to save disk
        writes. A former server that has not been seen for 400 days is forgotten.
        """
        former = {
            name: wall_s if name in seen and wall_s > at_s + DAY_S else at_s
            for name, at_s in self.former.items()
        }
        forgotten = [name for name, at_s in former.items() if wall_s >= at_s + RETENTION_S]
        return replace(self, former=former).without_servers(forgotten)


def list_server_identities(
    servers: Sequence[ServerLine], local: ServerLine
) -> list[ServerIdentity]:
    """Return the SERVER lines of a license, with this server's ``own`` line first."""
    return [
        ServerIdentity.from_server_line(local),
        *(ServerIdentity.from_server_line(each) for each in servers if each != local),
    ]


def list_server_ids(lines: Sequence[ServerLine]) -> list[str]:
    """Return the IDs by which etcd and a triad's seat table name the servers of these lines.

    An ID is the port and the host ID, such as ``27000@0a1b2c3d4e5f``. If two lines have the same
    host ID, all IDs use host names instead.
    """
    # Administrators spell a host in several ways, so the host ID is the better name.
    machines = [normalize_hostid(each.hostid) for each in lines]
    if len(set(machines)) < len(lines):
        machines = [each.host.lower() for each in lines]
    places = [
        f"{each.port or 0}@{quote(m, safe='')}" for each, m in zip(lines, machines, strict=True)
    ]
    # Lines that are still equal are told apart by a "+" for each earlier one.
    return [place + "+" * places[:index].count(place) for index, place in enumerate(places)]


def read_server_history(
    folder: Path,
    infer_awaited: Callable[[ServerHistory], Collection[str]] = lambda memory: memory.former,
) -> ServerHistory:
    """Read a state folder's record of its present and former servers. Blocks.

    The record is empty if ``servers.json`` is missing or damaged. Without a matching
    ``waits.json``, ``infer_awaited`` says which former servers are awaited; by default, all.
    """
    try:
        stored = read_json(folder / SERVER_HISTORY_FILE)
        memory = ServerHistory(
            lines=tuple(
                ServerIdentity(str(address), str(machine)) for address, machine in stored["lines"]
            ),
            former={name: float(at_s) for name, at_s in stored["former"].items()},
            only_as_triad=tuple(map(str, stored["only_as_triad"])),
            own_addresses=tuple(map(str, stored["own_addresses"])),
            cluster=str(stored["cluster"]),
            term=int(stored["term"]),
        )
    except _DAMAGE:
        return ServerHistory()
    if not memory.former:
        return memory
    with suppress(*_DAMAGE):
        waits = read_json(folder / WAITS_FILE)
        if waits["former"] == memory.former:
            dismissed = frozenset(waits["dismissed"])
            return replace(memory, dismissed=dismissed).with_awaited(waits["awaited"])
    return memory.with_awaited(infer_awaited(memory))


def write_server_history(folder: Path, memory: ServerHistory) -> None:
    """Write the record of present and former servers to a state folder.

    A failed write is ignored. Blocks.
    """
    servers = asdict(memory)
    waits = {name: sorted(servers.pop(name)) for name in ("awaited", "dismissed")}
    with suppress(OSError):
        write_json(folder / SERVER_HISTORY_FILE, {"version": FORMAT_VERSION, **servers})
        if memory.former:
            write_json(
                folder / WAITS_FILE, {"version": FORMAT_VERSION, "former": memory.former, **waits}
            )
        else:
            (folder / WAITS_FILE).unlink(missing_ok=True)
