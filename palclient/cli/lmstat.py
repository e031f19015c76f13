"""Format status and usage like ``lmutil lmstat -a``, for monitoring tools.

`palclient.lmstat.reader` parses this format. Names supplied by clients are escaped, so they cannot
add a line or shift a column.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import date, datetime

from palclient.cli.output import pluralize
from palclient.licenses.file.feature_lines import format_date
from palclient.lmstat.features import WEEKDAYS
from palclient.lmstat.servers import DAEMON_PREFIX
from palclient.messages.secrecy import hide_secrets
from palclient.models import DEFAULT_PORTS, ROLES, NodeStatus, TriadStatus
from palclient.text.excerpt import escape_as_word
from palclient.text.lexical import normalize_host
from palclient.usage import FeatureUsage, Reservation, SeatHolder

# Tools expect a vendor daemon; this is the default of `palclient license new`.
DEFAULT_VENDOR = "palisade"
# Shown for a server whose SERVERNAME entry has no port.
DEFAULT_PORT = DEFAULT_PORTS[0]


def format_report(
    triad: TriadStatus, usage: tuple[FeatureUsage, ...], *, source: str = "", at: datetime | None
) -> Iterator[str]:
    """Yield the lines of an lmstat-style report, with times in the local time zone.

    Args:
        triad: The status of the servers.
        usage: The usage; empty if no server is master.
        source: Where SERVERNAME comes from.
        at: The time of the report, if it is known.
    """
    if at is not None:
        # Monitoring tools parse the report's time from this exact wording.
        day = f"{WEEKDAYS[at.weekday()]} {at.month}/{at.day}/{at.year}"
        yield f"Flexible License Manager status on {day} {at:%H:%M}"
        yield ""
    if triad.nodes:
        yield from _format_servers(triad, usage, source)
        return
    yield "Feature usage info:"
    for pool in usage:
        yield ""
        yield from _format_pool(pool, f"unknown/{DEFAULT_PORT}")


def _format_servers(
    triad: TriadStatus, usage: tuple[FeatureUsage, ...], source: str
) -> Iterator[str]:
    """Yield the server status section, then the vendor daemon section if there is a master."""
    names = list(map(hide_secrets, _choose_server_names(triad.nodes)))
    addresses = (
        f"{node.endpoint.port or ''}@{name}" for name, node in zip(names, triad.nodes, strict=True)
    )
    yield f"License server status: {','.join(addresses)}"
    yield f"    License file(s) on {names[0]}: {' '.join(source.split()) or 'none'}:"
    yield ""
    for name, node in zip(names, triad.nodes, strict=True):
        yield f"{name}: {hide_secrets(_format_state(node, triad))}"
    yield ""
    if triad.master is None:
        # Avoid the words "license server", which a monitoring plugin counts as another server.
        yield 'Error getting status: Cannot connect to a master. (-15,570 "no master")'
        return
    master_name = names[triad.nodes.index(triad.master)]
    yield from _format_vendor_daemons(triad.master, master_name, usage)


def _format_vendor_daemons(
    master: NodeStatus, master_name: str, usage: tuple[FeatureUsage, ...]
) -> Iterator[str]:
    """Yield the status of each vendor daemon, followed by the usage of its features."""
    yield f"Vendor daemon status (on {master_name}):"
    # A status that was loaded from an lmstat report lists its stopped daemons in `detail`, as
    # "vendor daemon NAME: ERROR; vendor daemon NAME: ERROR". Extract each "NAME: ERROR".
    daemon_errors = f"; {master.detail}".split(f"; {DAEMON_PREFIX}")[1:]
    for error in daemon_errors:
        yield f"  {' '.join(error.split())}"
    if daemon_errors and not usage:
        return
    stopped_vendors = [error.partition(":")[0] for error in daemon_errors]
    for vendor, pools in _group_by_vendor(usage, stopped_vendors).items():
        yield ""
        if vendor not in stopped_vendors:
            yield f"  {escape_as_word(vendor)}: UP v{_extract_version(master.software)}"
        yield "Feature usage info:"
        for pool in pools:
            yield ""
            yield from _format_pool(pool, f"{master_name}/{master.endpoint.port or DEFAULT_PORT}")


def _group_by_vendor(
    usage: tuple[FeatureUsage, ...], stopped_vendors: Sequence[str]
) -> dict[str, list[FeatureUsage]]:
    """Group features by vendor daemon. With no features, return one daemon with an empty list.

    A feature without a vendor goes to the first vendor named by any other feature. If there is
    none, it goes to a stopped daemon when no feature has a seat count, or else to DEFAULT_VENDOR.
    """
    default_vendor = DEFAULT_VENDOR
    # A feature has a note, such as an error message, in place of its seat count.
    if stopped_vendors and all(feature.note for feature in usage):
        default_vendor = stopped_vendors[0]
    default_vendor = next((feature.vendor for feature in usage if feature.vendor), default_vendor)
    by_vendor: dict[str, list[FeatureUsage]] = {}
    for feature in usage:
        by_vendor.setdefault(feature.vendor or default_vendor, []).append(feature)
    return by_vendor or {default_vendor: []}


def _choose_server_names(nodes: Sequence[NodeStatus]) -> list[str]:
    """Return the host names, or the roles if hosts repeat, since tools need unique names."""
    hosts = [node.endpoint.host for node in nodes]
    is_unique = len(set(map(normalize_host, hosts))) == len(hosts)
    return hosts if is_unique or len(hosts) != len(ROLES) else [role.value for role in ROLES]


def _format_state(node: NodeStatus, triad: TriadStatus) -> str:
    """Return a server's status line in lmstat's wording."""
    if node is triad.master:
        return f"license server UP (MASTER) v{_extract_version(node.software)}"
    if node.state == "standby" and triad.master is not None:
        return f"license server UP v{_extract_version(node.software)}"
    # Remove colons, because tools treat everything before the last one as the server's name.
    detail = re.sub(r"\s*:\s*", ", ", " ".join(node.detail.split())).replace('"', "'")
    if node.reachable:
        return f'The license server cannot serve licenses. (-97,121 "{node.state}")'
    # Only a node from `read_lmstat` has no outcome. Its detail is already in lmstat's format.
    if not node.outcome and detail.startswith("Cannot "):
        return " ".join(node.detail.split())
    return f'Cannot connect to license server system. (-15,570 "{detail}")'


def _format_pool(pool: FeatureUsage, server: str) -> Iterator[str]:
    """Yield a feature's usage in lmstat's format. Unused reserved seats count as in use."""
    name = escape_as_word(pool.feature)
    in_use = pool.in_use + pool.reserved
    totals = (
        f"Total of {_format_license_count(pool.total)} issued;"
        f"  Total of {_format_license_count(in_use)} in use"
    )
    yield f"Users of {name}:  ({pool.note or totals})"
    users = (*pool.holders, *pool.lingering, *pool.queue)
    if not (users or pool.reserved):
        return
    vendor = escape_as_word(pool.vendor or DEFAULT_VENDOR)
    expiry = _format_expiry(pool.expires)
    yield ""
    yield f'  "{name}" v{_extract_version(pool.version)}, vendor: {vendor}, expiry: {expiry}'
    yield "  floating license"
    yield ""
    for entry in (*pool.reservations, *_find_unnamed_reservations(pool)):
        noun = pluralize(entry.count, "RESERVATION")
        yield f"    {entry.count} {noun} for {entry.type} {escape_as_word(entry.name)} ({server})"
    for seat in (*pool.holders, *pool.lingering):
        start = _format_start(seat.since)
        yield f"    {_format_user(seat, server)}, start {start}{_format_count_and_linger(seat)}"
    for seat in pool.queue:
        yield f"    {_format_user(seat, server)} queued for {_format_license_count(seat.count)}"


def _format_expiry(expires: str) -> str:
    """Format an expiry date as in a license file. Other text is passed through."""
    try:
        return format_date(date.fromisoformat(expires))
    except ValueError:
        return {"": "unknown", "permanent": "permanent(no expiration date)"}.get(expires, expires)


def _find_unnamed_reservations(pool: FeatureUsage) -> tuple[Reservation, ...]:
    """Return a placeholder for reserved seats whose owner the server did not report."""
    count = pool.reserved - sum(entry.count for entry in pool.reservations)
    return (Reservation(type="GROUP", name="unknown", count=count),) if count > 0 else ()


def _format_user(seat: SeatHolder, server: str) -> str:
    """Format the start of a user line: user, host, display, version, server and handle."""
    holder = seat.holder
    # The display defaults to the host name, as on Windows, because all tools can parse that.
    names = " ".join(map(escape_as_word, (holder.user, holder.host, holder.display or holder.host)))
    handle = holder.pid or (seat.id if seat.id.isdecimal() else 0)
    return f"{names} (v{_extract_version(seat.version)}) ({server} {handle})"


def _format_count_and_linger(seat: SeatHolder) -> str:
    """Format the end of a user line: the seat count if above 1, and any linger time."""
    count = f", {_format_license_count(seat.count)}" if seat.count > 1 else ""
    if not seat.linger_s:
        return count
    # Tools expect both numbers, even if the server reports only the remaining time.
    total_s = max(seat.linger_s, seat.linger_total_s)
    return f"{count}  (linger: {seat.linger_s:.0f} / {total_s:.0f})"


def _extract_version(text: str) -> str:
    """Return the version number in ``text``, such as 0.1.0 in ``fakeserver/0.1.0``.

    A missing version, or 0 (any version), becomes 0.0 because tools expect a dot.
    """
    match = re.search(r"[0-9]+(\.[0-9]+)*", text)
    return match[0] if match and match[0] != "0" else "0.0"


def _format_license_count(number: int) -> str:
    return f"{number} {pluralize(number, 'license')}"


def _format_start(since: str) -> str:
    """Format a checkout time like ``Tue 11/24 3:06``. Other text is passed through."""
    try:
        start = datetime.fromisoformat(since).astimezone()
    except (ValueError, OverflowError, OSError):
        # Saved lmstat output without a report date has no year, so its times cannot be parsed.
        return since if re.fullmatch(r"\d+/\d+ \d+:\d+", since) else escape_as_word(since)
    return f"{WEEKDAYS[start.weekday()]} {start.month}/{start.day} {start.hour}:{start.minute:02}"
