"""Properties of the lmstat parser: round trips, damaged reports and arbitrary input."""

from __future__ import annotations

import textwrap
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from palclient import read_lmstat
from palclient.cli.lmstat import format_report
from palclient.errors import ConfigError
from palclient.models import ROLES, Endpoint, Holder, NodeStatus, TriadStatus
from palclient.usage import FeatureUsage, Reservation, SeatHolder

pytestmark = pytest.mark.long

NEW_YEAR = datetime(2026, 1, 1, tzinfo=UTC)
REPORT_TIME = datetime(2026, 12, 31, 23, 59, tzinfo=UTC)
NUMBERS = st.integers(1, 10**6)
# Names as clients send them, without the characters that the writer replaces.
LETTERS = st.characters(codec="utf-8", exclude_categories=("C", "Z"), exclude_characters='"')
NAMES = st.text(LETTERS, min_size=1).filter(lambda word: word != "-")
VERSIONS = st.sampled_from(["", "8.0", "2026.11", "1.2.3"])
KINDS = st.sampled_from(["USER", "HOST", "GROUP", "HOST_GROUP"])
STARTS = st.integers(0, 364 * 24 * 60 + 12 * 60).map(
    lambda minutes: f"{NEW_YEAR + timedelta(minutes=minutes):%Y-%m-%dT%H:%M}"
)


def seat_holders(
    *, since: st.SearchStrategy[str], linger_s: st.SearchStrategy[float]
) -> st.SearchStrategy[tuple[SeatHolder, ...]]:
    """Return a strategy for tuples of up to three seat holders."""
    # Always set a display, because a report replaces an empty one with the host name.
    holders = st.builds(Holder, user=NAMES, host=NAMES, display=NAMES)
    handles = NUMBERS.map(str)
    seats = st.builds(
        SeatHolder,
        id=handles,
        holder=holders,
        count=NUMBERS,
        since=since,
        version=VERSIONS,
        linger_s=linger_s,
    ).map(lambda seat: replace(seat, linger_total_s=2 * seat.linger_s))
    return st.lists(seats, max_size=3).map(tuple)


# Built once: hypothesis validates each new strategy, which takes longer than drawing from it.
RESERVATIONS = st.lists(st.builds(Reservation, type=KINDS, name=NAMES, count=NUMBERS), max_size=2)
QUEUED = seat_holders(since=st.just(""), linger_s=st.just(0.0))
HELD = seat_holders(since=STARTS, linger_s=st.just(0.0))
LINGERING = seat_holders(since=STARTS, linger_s=NUMBERS.map(float))


@st.composite
def feature_usages(draw: st.DrawFn) -> FeatureUsage:
    """Generate the usage of a feature, as a server reports it."""
    reservations = draw(RESERVATIONS)
    queue = draw(QUEUED)
    pool = FeatureUsage(
        feature=draw(NAMES),
        total=draw(NUMBERS),
        in_use=draw(NUMBERS),
        reserved=sum(reservation.count for reservation in reservations),
        queued=len(queue),
        holders=draw(HELD),
        lingering=draw(LINGERING),
        queue=queue,
        reservations=tuple(reservations),
    )
    if not (pool.holders or pool.lingering or pool.queue or reservations):
        return pool
    # lmstat prints the version, vendor and expiry only for a feature that is in use.
    expires = draw(st.sampled_from(["", "permanent", "2030-12-31"]))
    return replace(pool, version=draw(VERSIONS), vendor="palisade", expires=expires)


@st.composite
def triad_statuses(draw: st.DrawFn) -> TriadStatus:
    """Generate the status of a single server or of a triad."""
    count = draw(st.sampled_from([1, 3]))
    master_index = draw(st.none() | st.integers(0, count - 1))
    roles = ROLES if count == 3 else (None,)
    nodes = []
    for index, role in enumerate(roles):
        non_master_states = [
            "unreachable",
            "starting",
            *(["standby"] if master_index is not None else []),
        ]
        state = "master" if index == master_index else draw(st.sampled_from(non_master_states))
        endpoint = Endpoint(host=f"lic{index}", port=27000 + index)
        node = NodeStatus(endpoint=endpoint, state=state)
        if state != "unreachable":
            master_role = None if master_index is None else roles[master_index]
            node = replace(node, role=role, quorum=master_index is not None, master=master_role)
        nodes.append(node)
    return TriadStatus(
        nodes=tuple(nodes), master=None if master_index is None else nodes[master_index]
    )


def comparable_nodes(triad: TriadStatus) -> list[NodeStatus]:
    """Return the nodes without the fields that the lmstat format does not preserve."""
    return [replace(node, detail="", software="") for node in triad.nodes]


@given(triad_statuses(), st.lists(feature_usages(), max_size=3).map(tuple))
def test_formatted_report_round_trips_through_parser(
    triad: TriadStatus, usage: tuple[FeatureUsage, ...]
) -> None:
    report = "\n".join(format_report(triad, usage, at=REPORT_TIME))
    status, parsed_usage = read_lmstat(report.encode())
    assert comparable_nodes(status) == comparable_nodes(triad)
    assert parsed_usage == (usage if triad.master else ())


@given(st.binary() | st.text().map(str.encode))
@example(b"Users of f:  (Total of 1 license issued;  Total of 1 license in use)\n" + b"9" * 5000)
@example(b"License server status: ,,@,\n")
@example(b"License server status: 99999999999999999999@x\n: x\n")
def test_arbitrary_bytes_parse_or_raise_config_error(content: bytes) -> None:
    try:
        status, usage = read_lmstat(content)
    except ConfigError:
        return
    assert status.nodes or usage


# Each user is named after the feature.
REPORT_LINES = [
    row.format(name)
    for name in ("mesh", "flow", "plot")
    for row in (
        "Users of {0}:  (Total of 20 licenses issued;  Total of 13 licenses in use)",
        '  "{0}" v2.0, vendor: acme, expiry: 1-jan-2031',
        "    {0}1 ws1 :0 (v2.0) (srv/27000 11), start Mon 3/2 8:00, 12 licenses",
        "    {0}2 ws2 :0 (v2.0) (srv/27000 12), start Mon 3/2 8:30",
    )
]
SERVER_LINE = "srv: license server UP (MASTER)"
CORRUPTIONS = [
    str,
    lambda row: row[:25],
    lambda row: row.replace("Users of", "Benutzer von").replace("vendor", "Hersteller"),
    lambda row: row.replace(":", ""),
    lambda row: row + " x" * 1000,
]


@settings(derandomize=True)
@given(
    st.integers(32, 80),
    st.sampled_from(
        [textwrap.wrap, lambda row, n: [row[i : i + n] for i in range(0, len(row), n)]]
    ),
    st.sampled_from(["", "> "]),
    st.sampled_from([" ", "\xa0"]),
    st.sampled_from(["utf-8", "utf-16", "utf-16-le", "utf-32", "cp1252"]),
)
def test_wrapped_and_quoted_report_parses_like_original(width, wrap, quote, space, codec):
    """Email clients and narrow consoles wrap lines."""
    pieces = (piece for row in REPORT_LINES for piece in wrap(row, width))
    text = "".join(f"{quote}{piece.replace(' ', space)}\r\n" for piece in pieces)
    report = read_lmstat(text.encode(codec))
    assert report == read_lmstat("\n".join(REPORT_LINES).encode())
    assert report.warnings == ()


@settings(derandomize=True, max_examples=200)
@given(
    st.lists(st.sampled_from(CORRUPTIONS), min_size=len(REPORT_LINES), max_size=len(REPORT_LINES))
)
def test_corrupted_report_assigns_each_user_correctly_or_warns(corruptions):
    rows = [corrupt(row) for corrupt, row in zip(corruptions, REPORT_LINES, strict=True)]
    report = read_lmstat("\n".join([SERVER_LINE, *rows]).encode())
    feature_by_user = {
        seat.holder.user: pool.feature for pool in report.usage for seat in pool.holders
    }

    # Users are named after their feature: mesh1 uses mesh. Only user lines contain "start".
    assert all(user[:-1] == feature for user, feature in feature_by_user.items())
    warned_lines = {warning.line for warning in report.warnings}
    for line_number, row in enumerate(REPORT_LINES, start=2):
        if "start" in row:
            assert row.split()[0] in feature_by_user or line_number in warned_lines


@settings(derandomize=True, max_examples=200)
@given(st.lists(st.sampled_from("\n\n "), min_size=12, max_size=12), st.booleans())
def test_report_with_joined_lines_assigns_each_user_correctly_or_warns(separators, is_old_format):
    """Web forms and email may join lines. Old lmstat releases do not repeat the feature's name."""
    rows = [
        "  floating license" if is_old_format and "vendor" in row else row for row in REPORT_LINES
    ]
    text = "".join(row + separator for row, separator in zip(rows, separators, strict=True))
    report = read_lmstat(f"{SERVER_LINE}\n{text}".encode())
    feature_by_user = {
        seat.holder.user: pool.feature for pool in report.usage for seat in pool.holders
    }

    # Users are named after their feature: mesh1 uses mesh. Each user entry has one "start".
    assert all(user[:-1] == feature for user, feature in feature_by_user.items())
    warned_lines = {warning.line for warning in report.warnings}
    for line_number, row in enumerate(text.splitlines(), start=2):
        parsed_count = sum(f" {user} " in row for user in feature_by_user)
        assert line_number in warned_lines or row.count("start") == parsed_count


def test_line_wrapped_inside_name_is_rejoined_without_space():
    """With a space inserted, the line would still parse, but with the wrong host or display."""
    # A feature heading, and a user line with a long host name.
    rows = [
        REPORT_LINES[0],
        REPORT_LINES[2].replace("ws1 :0", "workstation-1.lab.example.com /dev/pts/12"),
    ]
    for width in range(30, 60):
        pieces = (
            row[offset : offset + width] for row in rows for offset in range(0, len(row), width)
        )
        assert read_lmstat("\n".join(pieces).encode()) == read_lmstat("\n".join(rows).encode())


def test_ansi_color_codes_are_ignored():
    """A report that was filtered with ``grep --color`` must parse like the plain one."""
    plain = "\n".join(REPORT_LINES)
    colored = plain.replace("flow", "\x1b[01;31m\x1b[Kflow\x1b[m\x1b[K")
    assert read_lmstat(colored.encode()) == read_lmstat(plain.encode())
