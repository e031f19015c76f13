"""What ``lmutil lmstat -a`` prints, read into the values of a status and a usage report.

Old and new releases differ in headings, version numbers and extras. So each line is read on its
own, and what is not recognized is ignored.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from palclient.errors import ConfigError
from palclient.formats.excerpt import clip, printable
from palclient.formats.lexical import LINE_END, PORT_LIMIT, comparable_host
from palclient.formats.license.feature_lines import NEVER, parse_date
from palclient.formats.source import FileKind, Source, read_source
from palclient.models import (
    ROLES,
    Endpoint,
    FeatureUsage,
    Holder,
    NodeStatus,
    Reservation,
    SeatHolder,
    TriadStatus,
)

_LMSTAT = FileKind(
    content="lmstat output",
    limit_bytes=64 << 20,  # half a million users
    error=ConfigError,
    save_as="Save the output of lmutil lmstat -a as plain text.",
)

_LINE_LIMIT = 2000  # characters; longer lines are ignored

_WRAPPED_LIST = re.compile(r",\s+(?=\d+@)")
_find_date = re.compile(r"status on \w+ (\d\d?)/(\d\d?)/(\d{4})").search
_match_servers = re.compile(r"\s*License server status: ([^\s()]+)\s*").fullmatch
_match_node = re.compile(r"\s*([^\s/\\]+): (\S.*)").fullmatch
_match_up = re.compile(r"license server UP( \(MASTER\))?(?: v(\S+))?\s*").fullmatch
# A server that runs and may not serve; `palclient status --lmstat` writes this.
_match_idle = re.compile(
    r'The license server cannot serve licenses\. \(-97,121 "(\w+)"\)'
).fullmatch
# No server could be asked. The rest of the line says why.
_match_failure = re.compile(
    r"\s*(?:Error getting status[^:]*|lmgrd is not running): (.+)"
).fullmatch
_match_feature = re.compile(r"\s*Users of (.+?):\s+\((.*)\)\s*").fullmatch
# The oldest releases count only the seats.
_match_total = re.compile(
    r"Total of (\d+) \w+ (?:issued;\s+Total of (\d+) \w+ in use|available).*"
).fullmatch
_match_pool = re.compile(
    r'\s*".+" v([^\s,]*), vendor: ([^\s,]+)(?:, expiry: ([^\s(]+).*)?'
).fullmatch
_match_reservation = re.compile(r"\s*(\d+) RESERVATIONs? for (\S+) (.+?)(?: \(\S+\))?\s*").fullmatch
_match_user = re.compile(
    r"\s*(?P<who>\S.*?)\s+(?:\(v(?P<version>[^\s()]*)\) )?\(\S+/\S+ (?P<handle>\d+)\)"
    r"(?:, start \w+ (?P<month>\d+)/(?P<day>\d+) (?P<time>\d+:\d\d)|(?P<queued> queued for))"
    r"(?P<rest>.*)"
).fullmatch
_find_count = re.compile(r"(\d+) licenses?").search
_find_pid = re.compile(r"PID: (\d+)").search
_match_number = re.compile(r"(\d{1,10})").fullmatch
_find_linger = re.compile(r"\(linger: (\d+)(?: / (\d+))?").search


class LmstatReport(NamedTuple):
    """A report of ``lmstat``: the servers, and the usage of each feature."""

    status: TriadStatus
    usage: tuple[FeatureUsage, ...]


def read_lmstat(source: Source) -> LmstatReport:
    r"""Read the output of ``lmutil lmstat -a``, of a triad or of a single server. Blocks.

    The ``detail`` of a server that is down says why. Start times are local times of the machine
    where ``lmstat`` ran.

    Args:
        source: A path (``str`` or ``PathLike``), or the content itself (``bytes``).

    Raises:
        ConfigError: The file cannot be read, is larger than 64 MiB, or has no output of ``lmstat``.

    >>> status, usage = read_lmstat(
    ...     b"License server status: 27000@lic1\nlic1: license server UP (MASTER) v11.19.0\n"
    ...     b"Users of CAD:  (Total of 5 licenses issued;  Total of 2 licenses in use)\n"
    ... )
    >>> str(status.master.endpoint), usage[0].feature, usage[0].total, usage[0].in_use
    ('27000@lic1', 'CAD', 5, 2)
    """
    raw, path, _ = read_source(source, _LMSTAT)
    text = _WRAPPED_LIST.sub(",", _decode(raw))
    servers: list[str] = []
    vendors: list[str] = []
    features: list[list[str]] = []
    section = servers
    for line in LINE_END.split(text):
        if len(line) > _LINE_LIMIT:
            continue
        if _match_feature(line):
            section = [line]
            features.append(section)
            continue
        if "Vendor daemon status" in line:
            section = vendors
        elif "License server status" in line:
            section = servers
        section.append(line)
    nodes = _read_nodes(servers)
    date = _find_date(text)
    today = (int(date[3]), int(date[1]), int(date[2])) if date else None
    usage = tuple(_read_pool(lines, today) for lines in features)
    if not (nodes or usage):
        what = f"{path or _LMSTAT.content}: not the output of lmstat."
        raise ConfigError(what, path=path, advice=_LMSTAT.save_as)
    # Three independent servers have a list each.
    is_triad = len(nodes) == 3 and sum(map(bool, map(_match_servers, servers))) == 1
    return LmstatReport(status=_read_triad(nodes, vendors, is_triad=is_triad), usage=usage)


def _decode(raw: bytes) -> str:
    # PowerShell's '>' writes UTF-16.
    if raw[:2] in {b"\xff\xfe", b"\xfe\xff"}:
        return raw.decode("utf-16", "replace")
    text = raw.decode("utf-8-sig", "surrogateescape")
    # Each client sends names in its own encoding. Bytes that are not UTF-8 are read as Latin-1.
    return text.translate({0xDC00 + byte: byte for byte in range(128, 256)})


# ----------------------------------------------------------------------------------------- servers

_SILENT = "lmstat does not report it"


def _read_nodes(lines: Iterable[str]) -> list[NodeStatus]:
    nodes: list[NodeStatus] = []
    for line in lines:
        if (servers := _match_servers(line)) is not None:
            nodes += map(_new_node, filter(None, servers[1].split(",")))
        elif (failure := _match_failure(line)) is not None:
            nodes = nodes or [_new_node("unknown")]
            detail = printable(failure[1].strip())
            nodes = [replace(one, detail=detail) if one.detail == _SILENT else one for one in nodes]
        elif (found := _match_node(line)) is not None:
            name, says = comparable_host(found[1]), found[2].strip()
            waiting = [index for index, node in enumerate(nodes) if _is_silent(node, name)]
            if not waiting and "license server" in says:
                waiting = [len(nodes)]
                nodes.append(_new_node(found[1]))
            # Servers on one host have their lines in the order of the list.
            for index in waiting[:1]:
                nodes[index] = _with_state(nodes[index], says)
    return nodes


def _is_silent(node: NodeStatus, name: str) -> bool:
    return node.detail == _SILENT and comparable_host(node.endpoint.host) == name


def _new_node(name: str) -> NodeStatus:
    port, _, host = name.rpartition("@")
    number = int(port) if port.isdecimal() else 0
    endpoint = Endpoint(host=host.strip("[]"), port=number if 0 < number <= PORT_LIMIT else None)
    return NodeStatus(endpoint=endpoint, state="unreachable", detail=_SILENT)


def _with_state(node: NodeStatus, says: str) -> NodeStatus:
    idle = _match_idle(says)
    if idle is not None:
        return replace(node, state=idle[1], detail="")
    up = _match_up(says)
    if up is None:
        return replace(node, detail=printable(says))
    return replace(node, state="master" if up[1] else "standby", detail="", software=up[2] or "")


def _read_triad(nodes: list[NodeStatus], vendors: Iterable[str], *, is_triad: bool) -> TriadStatus:
    """Return the servers with their roles. The master reports vendor daemons that are down."""
    found = [match for match in map(_match_node, vendors) if match and match[2][:2] != "UP"]
    detail = "; ".join(f"vendor daemon {match[1]}: {printable(match[2])}" for match in found)
    roles = ROLES if is_triad else (None,) * len(nodes)
    serving = next(
        (role for role, node in zip(roles, nodes, strict=True) if _is_master(node)), None
    )
    has_master = any(map(_is_master, nodes))
    complete = tuple(
        replace(
            node,
            role=role,
            quorum=has_master,
            master=serving,
            detail=detail if _is_master(node) else "",
        )
        if node.reachable
        else node
        for role, node in zip(roles, nodes, strict=True)
    )
    return TriadStatus(nodes=complete, master=next(filter(_is_master, complete), None))


def _is_master(node: NodeStatus) -> bool:
    return node.state == "master"


# ---------------------------------------------------------------------------------------- features

_Date = tuple[int, int, int]


def _read_pool(lines: list[str], today: _Date | None) -> FeatureUsage:
    """Read the lines of one feature. ``lmstat`` counts free seats that are reserved as in use."""
    head = _match_feature(lines[0])
    assert head is not None
    total = _match_total(head[2])
    licenses = list(filter(None, map(_match_pool, lines)))
    about = max(licenses, key=lambda found: _parse_version(found[1]), default=None)
    reservations = tuple(
        Reservation(type=found[2], name=printable(found[3]), count=int(found[1]))
        for found in map(_match_reservation, lines)
        if found
    )
    reserved = sum(one.count for one in reservations)
    users = [found for found in map(_match_user, lines) if found]
    queue = tuple(_read_user(found, today) for found in users if found["queued"])
    seats = [_read_user(found, today) for found in users if not found["queued"]]
    # The oldest releases do not count them.
    in_use = int(total[2]) - reserved if total and total[2] else sum(one.count for one in seats)
    return FeatureUsage(
        feature=printable(head[1]),
        total=int(total[1]) if total else 0,
        in_use=max(0, in_use),
        reserved=reserved,
        queued=len(queue),
        holders=tuple(seat for seat in seats if not seat.linger_s),
        lingering=tuple(seat for seat in seats if seat.linger_s),
        queue=queue,
        reservations=reservations,
        version=_drop_unknown(about[1], "0.0") if about else "",
        vendor=about[2] if about else "",
        # As text, "permanent" comes after all dates.
        expires=max((_read_expiry(found[3]) for found in licenses if found[3]), default=""),
        note="" if total else clip(head[2]),
    )


def _parse_version(version: str) -> list[float]:
    """Order versions as decimal numbers, so that 8.10 is 8.1."""
    return [float(number) for number in re.findall(r"\d+(?:\.\d+)?", version)]


def _read_expiry(text: str) -> str:
    day = parse_date(text)
    return "permanent" if day == NEVER else str(day or _drop_unknown(text, "unknown"))


def _drop_unknown(text: str, unknown: str) -> str:
    """Return ``text``, or nothing if it is what stands for an unknown value."""
    return "" if text == unknown else printable(text)


def _read_user(found: re.Match[str], today: _Date | None) -> SeatHolder:
    count, pid, linger = (find(found["rest"]) for find in (_find_count, _find_pid, _find_linger))
    user, host, display, app = (_drop_unknown(name, "-") for name in _read_names(found["who"]))
    # Some vendors' daemons have the process id behind the display.
    if number := _match_number(app):
        pid, app = pid or number, ""
    return SeatHolder(
        id=found["handle"],
        holder=Holder(
            user=user, host=host, display=display, app=app, pid=int(pid[1]) if pid else 0
        ),
        count=int(count[1]) if count else 1,
        since="" if found["queued"] else _read_start(found, today),
        version=_drop_unknown(found["version"] or "", "0.0"),
        linger_s=float(linger[1]) if linger else 0.0,
        linger_total_s=float(linger[2] or 0) if linger else 0.0,
    )


def _read_names(who: str) -> tuple[str, str, str, str]:
    """Return user, host, display and application, of which each may contain blanks.

    The first word that looks like a display tells where a user's name ends.
    """
    words = who.replace('"', "").split()
    at = next((at for at in range(1, len(words) - 1) if _is_display(words[at + 1], words[at])), 1)
    host, display, *app = (*words[at:], "", "")
    return " ".join(words[:at]), host, display, " ".join(app).strip()


def _is_display(word: str, host: str) -> bool:
    """Whether it is a terminal, a display of X11, or the host again, as on Windows."""
    return f"{word}.".lower().startswith(("/dev/", ":", f"{host.lower()}.", f"{host.lower()}:"))


def _read_start(found: re.Match[str], today: _Date | None) -> str:
    """Return the start with its year: the last such day up to the date of the report."""
    month, day, time = int(found["month"]), int(found["day"]), found["time"].rjust(5, "0")
    if today is None:
        return f"{month}/{day} {time}"
    year = today[0] - ((month, day) > today[1:])
    return f"{year}-{month:02}-{day:02}T{time}"
