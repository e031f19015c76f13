"""Reports of ``lmutil lmstat -a``: old and new releases, triads and single servers."""

from __future__ import annotations

import doctest
from pathlib import Path

import pytest

from palclient import cli, read_lmstat
from palclient.errors import ConfigError
from palclient.lmstat import reader as lmstat
from palclient.models import Endpoint, FeatureUsage, Holder, Reservation, Role, SeatHolder

TRIAD = """\
lmutil - some copyright
Flexible License Manager status on Thu 1/07/2027 15:08

[Detecting lmgrd processes...]
License server status: 28000@lic1,28000@lic2.example.org,28000@LIC3
    License file(s) on lic1: C:\\lic\\a.lic:
C:\\lic\\b.lic:

lic1: license server UP v11.13.0
   lic2.example.org: license server UP (MASTER) v11.13.0
      lic3: Cannot connect to license server system. (-15,570:115 "Operation now in progress")

Vendor daemon status (on lic2):

     beta: UP v11.13.1
    gamma: The desired vendor daemon is down. (-97,121)
Feature usage info:

"""
USERS = """\
Users of CAD:  (Total of 40 licenses issued;  Total of 12 licenses in use)


"CAD" v31.0, vendor: beta, expiry: 31-dec-2030
  vendor_string: x y
  floating license

\t3 RESERVATIONs for GROUP team (lic2/28000)
\t1 RESERVATION for HOST_GROUP lab (lic2/28000)
    ann pc7 :0 (v31.0) (lic2/28000 101), start Thu 12/31 16:44, 2 licenses
    Bob de Vries PC9 PC9 (v31) (lic2/28000 201), start Thu 1/7 9:04
    cy box ws:0 Some (odd) tool (v3.0) (lic2/28000 301), start Thu 1/7 9:04, PID: 4711
    "dan" pc3 /dev/tty (v3.0) (lic2/28000 401), start Thu 1/7 9:04, 4 licenses  (linger: 50 / 60)

  "CAD" v30.0, vendor: beta, expiry: 31-dec-2030
  floating license

    eve pc4 (v3.0) (lic2/28000 501) queued for 2 licenses

Users of one:  (Total of 1 license issued;  Total of 0 licenses in use)

Users of free:  (Uncounted, node-locked)

Users of late:  (Error: 5 licenses, unsupported by licensed server)
"""


def pool(text: str) -> FeatureUsage:
    """Return the only feature of a report."""
    (found,) = read_lmstat(text.encode()).usage
    return found


def test_the_servers_of_a_triad_are_read_with_their_roles_and_the_master() -> None:
    """Who is master, who is down and why."""
    status = read_lmstat(TRIAD.encode()).status
    assert [(node.endpoint, node.state, node.role, node.master) for node in status.nodes] == [
        (Endpoint(host="lic1", port=28000), "standby", Role.PRIMARY, Role.SECONDARY),
        (Endpoint(host="lic2.example.org", port=28000), "master", Role.SECONDARY, Role.SECONDARY),
        (Endpoint(host="LIC3", port=28000), "unreachable", None, None),
    ]
    assert status.master is status.nodes[1]
    assert status.nodes[2].detail == (
        'Cannot connect to license server system. (-15,570:115 "Operation now in progress")'
    )
    assert status.master.detail == (
        "vendor daemon gamma: The desired vendor daemon is down. (-97,121)"
    )
    assert [node.software for node in status.nodes] == ["11.13.0", "11.13.0", ""]


def test_users_reservations_lingering_seats_and_the_queue_are_read() -> None:
    """Counts, users, reserved, lingering, queued."""
    cad, one, free, late = read_lmstat((TRIAD + USERS).encode()).usage
    assert cad.total == 40
    assert cad.in_use == 8
    assert cad.reserved == 4
    assert cad.queued == 1
    assert cad.version == "31.0"
    assert cad.vendor == "beta"
    assert cad.expires == "2030-12-31"
    assert cad.reservations == (
        Reservation(type="GROUP", name="team", count=3),
        Reservation(type="HOST_GROUP", name="lab", count=1),
    )
    ann, bob, cy = cad.holders
    assert ann == SeatHolder(
        id="101",
        holder=Holder(user="ann", host="pc7", display=":0"),
        count=2,
        # The day is later in the year than the report, so it was in the year before.
        since="2026-12-31T16:44",
        version="31.0",
    )
    assert bob.holder == Holder(user="Bob de Vries", host="PC9", display="PC9")
    assert cy.holder == Holder(
        user="cy", host="box", display="ws:0", app="Some (odd) tool", pid=4711
    )
    assert bob.since == "2027-01-07T09:04"
    (dan,) = cad.lingering
    assert dan.holder.user == "dan"
    assert dan.count == 4
    assert dan.linger_s == 50.0
    assert dan.linger_total_s == 60.0
    assert [(seat.holder.user, seat.holder.host, seat.count) for seat in cad.queue] == [
        ("eve", "pc4", 2)
    ]
    assert one.total == 1
    assert one.in_use == 0
    assert one.holders == ()
    assert free.total == 0
    assert free.note == "Uncounted, node-locked"
    assert late.total == 0
    assert late.note == "Error: 5 licenses, unsupported by licensed server"


@pytest.mark.parametrize(
    "expiry, expected",
    [
        (", expiry: permanent(no expiration date)", "permanent"),
        (", expiry: 1-jan-0", "permanent"),
        (", expiry: 01-jan-0000", "permanent"),
        (", expiry: 5-feb-2031", "2031-02-05"),
        (", expiry: soon", "soon"),
        ("", ""),
    ],
)
def test_the_expiry_date_is_read_in_every_form(expiry: str, expected: str) -> None:
    """Releases differ; the oldest do not show it."""
    head = "Users of f:  (Total of 1 license issued;  Total of 0 licenses in use)\n"
    assert pool(f'{head}\n  "f" v1.0, vendor: d{expiry}\n').expires == expected


def test_a_number_behind_the_display_is_the_process_id() -> None:
    """The daemons of some vendors write it there."""
    user = "    ann PC9 PC9 43360 (v31) (lic2/28000 201), start Thu 1/7 9:04\n"
    (pool,) = read_lmstat(f"{USERS.splitlines()[0]}\n{user}".encode()).usage
    assert pool.holders[0].holder == Holder(user="ann", host="PC9", display="PC9", pid=43360)


@pytest.mark.parametrize("more", ["", " 4711", " solver"])
@pytest.mark.parametrize("display", ["PC9", "PC9.example.org", "pc9:0.0", "/dev/pts/3", ":0"])
def test_the_display_tells_where_a_name_with_blanks_ends(display: str, more: str) -> None:
    """Also if the vendor adds words behind it."""
    user = f"    Bob de Vries PC9 {display}{more} (v31) (lic2/1 201), start Thu 1/7 9:04\n"
    who = pool(f"{USERS.splitlines()[0]}\n{user}").holders[0].holder
    assert who.user == "Bob de Vries"
    assert who.host == "PC9"
    assert who.display == display


def test_a_user_without_a_version_is_read() -> None:
    """Other readers take it as optional, too."""
    user = "    ann pc7 :0 (lic2/1 201), start Thu 1/7 9:04, 2 licenses\n"
    (seat,) = pool(f"{USERS.splitlines()[0]}\n{user}").holders
    assert seat.holder.user == "ann"
    assert seat.version == ""
    assert seat.count == 2


def test_a_feature_with_several_licenses_has_the_highest_version_and_the_last_day() -> None:
    """The same values as from a triad."""
    found = pool(
        f'{USERS.splitlines()[0]}\n"CAD" v9.0, vendor: d, expiry: 1-feb-2030\n'
        '"CAD" v12.0, vendor: d, expiry: 1-jan-2030\n"CAD" v8, vendor: d, expiry: 1-jan-2031\n'
    )
    assert found.version == "12.0"
    assert found.expires == "2031-01-01"


def test_a_list_of_servers_may_continue_on_the_next_line() -> None:
    """The guide for administrators shows it so."""
    wrapped = TRIAD.replace(",28000@LIC3", ",\r\n\r\n  28000@LIC3")
    assert read_lmstat(wrapped.encode()) == read_lmstat(TRIAD.encode())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "cp1252"])
def test_the_encodings_of_windows_are_read(encoding: str) -> None:
    """Neither the first line nor a name is lost."""
    text = USERS.replace("ann", "j\xf6rg")
    assert read_lmstat(text.encode(encoding)) == read_lmstat(text.encode())


@pytest.mark.parametrize(
    "form, second", [("--usage", "0 of 7"), ("--json", '"total": 7'), ("--lmstat", "of 7 licenses")]
)
def test_the_command_shows_a_feature_for_each_server_that_has_it(
    form: str, second: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command and the API agree."""
    block = (
        "License server status: 1@lic{0}\nlic{0}: license server UP (MASTER) v11.1\n"
        "Users of f:  (Total of {0} licenses issued;  Total of 0 licenses in use)\n"
    )
    path = tmp_path / "report.txt"
    path.write_text(block.format(5) + block.format(7))
    assert cli.main(["status", "--from", str(path), form]) == 0
    assert second in capsys.readouterr().out


def test_a_report_with_masked_ports_has_its_users() -> None:
    """People mask them before they send a report."""
    user = "    ann PC9 PC9 (v31) (lic2/port 201), start Thu 1/7 9:04\n"
    (seat,) = pool(f"{USERS.splitlines()[0]}\n{user}").holders
    assert seat.holder.user == "ann"


def test_a_single_server_of_an_old_release_is_read() -> None:
    """Older releases have no version numbers, no date, and count only what is licensed."""
    status, (found,) = read_lmstat(
        b"License server status: 1700@speedy\n  speedy: license server UP (MASTER)\n"
        b"Vendor daemon status (on speedy):\n   demo: UP v6.1\nFeature usage info:\n"
        b"Users of f1: (Total of 4 licenses available)\n"
        b'  "f1" v1.000, vendor: demo\n  floating license\n'
        b"    dan host2 19.36.18.26 (v1.000) (speedy/1700 102), start Fri 5/3 7:29, 3 licenses\n"
    )
    assert [(node.state, node.role) for node in status.nodes] == [("master", None)]
    assert found.total == 4
    assert found.in_use == 3
    assert found.holders[0].since == "5/3 07:29"


@pytest.mark.parametrize(
    "text, endpoint, detail",
    [
        (
            'Error getting status: Cannot connect to license server system. (-15,570:111 "no")',
            "@unknown",
            'Cannot connect to license server system. (-15,570:111 "no")',
        ),
        (
            (
                "License server status: 27000@lic1\n"
                "Error getting status: Cannot read data from license server system. (-16,287)"
            ),
            "27000@lic1",
            "Cannot read data from license server system. (-16,287)",
        ),
        (
            "lmgrd is not running: License server machine is down or not responding. (-96,7)",
            "@unknown",
            "License server machine is down or not responding. (-96,7)",
        ),
        ("License server status: @lic1", "@lic1", "lmstat does not report it"),
    ],
)
def test_a_server_that_is_down_has_the_reason(text: str, endpoint: str, detail: str) -> None:
    """Who is down and why."""
    status, usage = read_lmstat(text.encode())
    (node,) = status.nodes
    assert str(node.endpoint) == endpoint
    assert node.state == "unreachable"
    assert node.detail == detail
    assert status.master is None
    assert usage == ()


def test_independent_servers_are_no_triad() -> None:
    """LM_LICENSE_FILE may name several; each has a block of its own."""
    block = "License server status: 27000@lic{0}\nlic{0}: license server UP (MASTER) v11.1\n"
    status = read_lmstat("".join(map(block.format, "123")).encode()).status
    assert [(node.endpoint.host, node.state, node.role) for node in status.nodes] == [
        ("lic1", "master", None),
        ("lic2", "master", None),
        ("lic3", "master", None),
    ]


def test_what_is_no_report_is_refused() -> None:
    """Errors say what to do."""
    for content in (b"", b"Note: all is well\n", b"Users of f: none\n", b"\0" * 9):
        with pytest.raises(ConfigError, match="not the output of lmstat"):
            read_lmstat(content)
    with pytest.raises(ConfigError, match="cannot be read"):
        read_lmstat("/no/such/file")


def test_a_file_written_by_powershell_is_read(tmp_path: Path) -> None:
    """``lmutil lmstat -a > FILE`` writes UTF-16 there, with CRLF."""
    path = tmp_path / "report.txt"
    path.write_bytes((TRIAD + USERS).replace("\n", "\r\n").encode("utf-16"))
    assert read_lmstat(path) == read_lmstat((TRIAD + USERS).encode())


@pytest.mark.long
def test_a_large_report_takes_linear_time() -> None:
    """A quadratic reader would exceed the suite's timeout."""
    user = "    ann pc7 :0 (v1.0) (lic1/27000 101), start Thu 1/7 9:04\n"
    head = "Users of f:  (Total of 1 license issued;  Total of 1 license in use)\n"
    assert len(pool(head + user * 50_000).holders) == 50_000
    assert pool(f"{head}    a{' ' * 1_000_000}\n    {'(v' * 500_000}\n").holders == ()


def test_the_example_runs() -> None:
    assert doctest.testmod(lmstat) == (0, 2)


def test_a_vendor_daemon_that_is_down_stays_down_in_our_report(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """No tool is told that all is well."""
    path = tmp_path / "report.txt"
    path.write_text(TRIAD.replace("UP v11.13.1", "DOWN"))
    cli.main(["status", "--from", str(path), "--lmstat"])
    ours = capsys.readouterr().out
    assert ": UP" not in ours
    assert read_lmstat(ours.encode()) == read_lmstat(path)


def test_a_date_of_thousands_of_digits_is_ignored() -> None:
    """``int`` raises ValueError for such a number."""
    report = b"status on Mon " + b"1" * 5000 + b"/1/2030\nlic1: license server UP (MASTER)\n"
    assert read_lmstat(report).status.master is not None


def test_servers_are_counted_before_any_line_is_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Appended reports name the same servers again."""
    monkeypatch.setattr(lmstat, "MAX_SERVERS", 6)
    assert read_lmstat(TRIAD.encode() * 9).status.master
    monkeypatch.delattr(lmstat, "read_lines")
    with pytest.raises(ConfigError, match="line 19: more than 6 servers"):
        read_lmstat(f"{TRIAD}License server status: 1@a,1@b,1@c,1@d\n".encode())
