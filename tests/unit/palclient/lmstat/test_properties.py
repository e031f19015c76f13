"""Properties of ``lmstat`` reports: ours are read back, and any input gives a value or an error."""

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

pytestmark = pytest.mark.long

NEW_YEAR = datetime(2026, 1, 1, tzinfo=UTC)
AT = datetime(2026, 12, 31, 23, 59, tzinfo=UTC)
NUMBERS = st.integers(1, 10**6)
# Names as clients send them, without the characters that the writer replaces.
LETTERS = st.characters(codec="utf-8", exclude_categories=("C", "Z"), exclude_characters='"')
WORDS = st.text(LETTERS, min_size=1).filter(lambda word: word != "-")
VERSIONS = st.sampled_from(["", "8.0", "2026.11", "1.2.3"])
KINDS = st.sampled_from(["USER", "HOST", "GROUP", "HOST_GROUP"])
STARTS = st.integers(0, 364 * 24 * 60 + 12 * 60).map(
    lambda minutes: f"{NEW_YEAR + timedelta(minutes=minutes):%Y-%m-%dT%H:%M}"
)


def seats(
    *, since: st.SearchStrategy[str], linger_s: st.SearchStrategy[float]
) -> st.SearchStrategy[tuple[SeatHolder, ...]]:
    """Return lists of holders."""
    # Without a display, a report has the host's name there.
    holders = st.builds(Holder, user=WORDS, host=WORDS, display=WORDS)
    handles = NUMBERS.map(str)
    one = st.builds(
        SeatHolder,
        id=handles,
        holder=holders,
        count=NUMBERS,
        since=since,
        version=VERSIONS,
        linger_s=linger_s,
    ).map(lambda seat: replace(seat, linger_total_s=2 * seat.linger_s))
    return st.lists(one, max_size=3).map(tuple)


# Built once: hypothesis validates each new strategy, which takes longer than drawing from it.
RESERVATIONS = st.lists(st.builds(Reservation, type=KINDS, name=WORDS, count=NUMBERS), max_size=2)
QUEUED = seats(since=st.just(""), linger_s=st.just(0.0))
HELD = seats(since=STARTS, linger_s=st.just(0.0))
LINGERING = seats(since=STARTS, linger_s=NUMBERS.map(float))


@st.composite
def pools(draw: st.DrawFn) -> FeatureUsage:
    """Return the usage of a feature, as a server reports it."""
    kept = draw(RESERVATIONS)
    queue = draw(QUEUED)
    pool = FeatureUsage(
        feature=draw(WORDS),
        total=draw(NUMBERS),
        in_use=draw(NUMBERS),
        reserved=sum(one.count for one in kept),
        queued=len(queue),
        holders=draw(HELD),
        lingering=draw(LINGERING),
        queue=queue,
        reservations=tuple(kept),
    )
    if not (pool.holders or pool.lingering or pool.queue or kept):
        return pool
    # Only a feature in use has a line for these.
    expires = draw(st.sampled_from(["", "permanent", "2030-12-31"]))
    return replace(pool, version=draw(VERSIONS), vendor="palisade", expires=expires)


@st.composite
def triads(draw: st.DrawFn) -> TriadStatus:
    """Return the status of a single server or of a triad."""
    count = draw(st.sampled_from([1, 3]))
    master = draw(st.none() | st.integers(0, count - 1))
    roles = ROLES if count == 3 else (None,)
    nodes = []
    for number, role in enumerate(roles):
        others = ["unreachable", "starting", *(["standby"] if master is not None else [])]
        state = "master" if number == master else draw(st.sampled_from(others))
        endpoint = Endpoint(host=f"lic{number}", port=27000 + number)
        node = NodeStatus(endpoint=endpoint, state=state)
        if state != "unreachable":
            serving = None if master is None else roles[master]
            node = replace(node, role=role, quorum=master is not None, master=serving)
        nodes.append(node)
    return TriadStatus(nodes=tuple(nodes), master=None if master is None else nodes[master])


def comparable(triad: TriadStatus) -> list[NodeStatus]:
    """Return the nodes without what a report words in its own way."""
    return [replace(node, detail="", software="") for node in triad.nodes]


@given(triads(), st.lists(pools(), max_size=3).map(tuple))
def test_our_reports_are_read_back(triad: TriadStatus, usage: tuple[FeatureUsage, ...]) -> None:
    """``--lmstat`` and ``read_lmstat`` agree on every value."""
    report = "\n".join(format_report(triad, usage, at=AT))
    status, found = read_lmstat(report.encode())
    assert comparable(status) == comparable(triad)
    assert found == (usage if triad.master else ())


@given(st.binary() | st.text().map(str.encode))
@example(b"Users of f:  (Total of 1 license issued;  Total of 1 license in use)\n" + b"9" * 5000)
@example(b"License server status: ,,@,\n")
@example(b"License server status: 99999999999999999999@x\n: x\n")
def test_any_bytes_are_a_report_or_the_documented_error(content: bytes) -> None:
    """API: parsing accepts any bytes."""
    try:
        status, usage = read_lmstat(content)
    except ConfigError:
        return
    assert status.nodes or usage


# Each user is named after the feature.
ROWS = [
    row.format(name)
    for name in ("mesh", "flow", "plot")
    for row in (
        "Users of {0}:  (Total of 20 licenses issued;  Total of 13 licenses in use)",
        '  "{0}" v2.0, vendor: acme, expiry: 1-jan-2031',
        "    {0}1 ws1 :0 (v2.0) (srv/27000 11), start Mon 3/2 8:00, 12 licenses",
        "    {0}2 ws2 :0 (v2.0) (srv/27000 12), start Mon 3/2 8:30",
    )
]
SERVER = "srv: license server UP (MASTER)"
DAMAGES = [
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
def test_a_wrapped_report_is_the_same_report(width, wrap, quote, blank, codec):
    """From a mail or a narrow console."""
    pieces = (piece for row in ROWS for piece in wrap(row, width))
    text = "".join(f"{quote}{piece.replace(' ', blank)}\r\n" for piece in pieces)
    report = read_lmstat(text.encode(codec))
    assert report == read_lmstat("\n".join(ROWS).encode())
    assert report.warnings == ()


@settings(derandomize=True, max_examples=200)
@given(st.lists(st.sampled_from(DAMAGES), min_size=len(ROWS), max_size=len(ROWS)))
def test_a_user_is_under_the_right_feature_or_in_a_warning(damages):
    """Whichever lines are damaged."""
    rows = [damage(row) for damage, row in zip(damages, ROWS, strict=True)]
    report = read_lmstat("\n".join([SERVER, *rows]).encode())
    users = {seat.holder.user: pool.feature for pool in report.usage for seat in pool.holders}
    assert all(user[:-1] == feature for user, feature in users.items())
    warned = {warning.line for warning in report.warnings}
    for line, row in enumerate(ROWS, start=2):
        assert "start" not in row or row.split()[0] in users or line in warned


@settings(derandomize=True, max_examples=200)
@given(st.lists(st.sampled_from("\n\n "), min_size=12, max_size=12), st.booleans())
def test_lost_line_ends_hide_no_user_and_move_none(ends, is_old):
    """A web form or a mail has joined lines. Old releases do not repeat the feature's name."""
    rows = ["  floating license" if is_old and "vendor" in row else row for row in ROWS]
    text = "".join(row + end for row, end in zip(rows, ends, strict=True))
    report = read_lmstat(f"{SERVER}\n{text}".encode())
    users = {seat.holder.user: pool.feature for pool in report.usage for seat in pool.holders}
    assert all(user[:-1] == feature for user, feature in users.items())
    warned = {warning.line for warning in report.warnings}
    for line, row in enumerate(text.splitlines(), start=2):
        assert line in warned or row.count("start") == sum(f" {user} " in row for user in users)


def test_a_console_that_cuts_a_name_adds_no_blank_to_it():
    """With a blank the line would be that of a user, too."""
    rows = [ROWS[0], ROWS[2].replace("ws1 :0", "workstation-1.lab.example.com /dev/pts/12")]
    for width in range(30, 60):
        pieces = (row[at : at + width] for row in rows for at in range(0, len(row), width))
        assert read_lmstat("\n".join(pieces).encode()) == read_lmstat("\n".join(rows).encode())


def test_the_colors_of_a_terminal_are_no_part_of_a_name():
    """``grep --color`` writes them."""
    plain = "\n".join(ROWS)
    colored = plain.replace("flow", "\x1b[01;31m\x1b[Kflow\x1b[m\x1b[K")
    assert read_lmstat(colored.encode()) == read_lmstat(plain.encode())
