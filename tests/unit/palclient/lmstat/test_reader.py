"""Reports of ``lmutil lmstat -a``: old and new releases, triads and single servers."""

from __future__ import annotations

import doctest
from pathlib import Path

import pytest

from palclient import cli, read_lmstat
from palclient.errors import ConfigError
from palclient.lmstat import reader as lmstat
from palclient.models import Endpoint, Holder, Role
from palclient.usage import FeatureUsage, Reservation, SeatHolder

TRIAD_REPORT = """\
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
USAGE_REPORT = """\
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


def parse_single_feature(text: str) -> FeatureUsage:
    """Parse an lmstat report that has exactly one feature, and return its usage."""
    (feature,) = read_lmstat(text.encode()).usage
    return feature


def test_triad_report_yields_roles_states_and_error_details() -> None:
    status = read_lmstat(TRIAD_REPORT.encode()).status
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


def test_usage_report_yields_counts_holders_reservations_and_queue() -> None:
    cad, unused, uncounted, unsupported = read_lmstat((TRIAD_REPORT + USAGE_REPORT).encode()).usage
    assert cad.total == 40
    # The report's 12 seats "in use" include the 4 reserved ones.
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
        # The report is dated 2027-01-07, so 12/31 belongs to the previous year.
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

    assert unused.total == 1
    assert unused.in_use == 0
    assert unused.holders == ()
    assert uncounted.total == 0
    assert uncounted.note == "Uncounted, node-locked"
    assert unsupported.total == 0
    assert unsupported.note == "Error: 5 licenses, unsupported by licensed server"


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
def test_expiry_formats_are_normalized(expiry: str, expected: str) -> None:
    """The format depends on the lmstat release, and the oldest releases print no expiry."""
    heading = "Users of f:  (Total of 1 license issued;  Total of 0 licenses in use)\n"
    assert parse_single_feature(f'{heading}\n  "f" v1.0, vendor: d{expiry}\n').expires == expected


def test_number_after_display_is_parsed_as_pid() -> None:
    """Some vendor daemons print the process ID after the display name in a user's line."""
    user_line = "    ann PC9 PC9 43360 (v31) (lic2/28000 201), start Thu 1/7 9:04\n"
    (feature,) = read_lmstat(f"{USAGE_REPORT.splitlines()[0]}\n{user_line}".encode()).usage
    assert feature.holders[0].holder == Holder(user="ann", host="PC9", display="PC9", pid=43360)


@pytest.mark.parametrize("suffix", ["", " 4711", " solver"])
@pytest.mark.parametrize("display", ["PC9", "PC9.example.org", "pc9:0.0", "/dev/pts/3", ":0"])
def test_user_name_with_spaces_is_split_from_host_and_display(display: str, suffix: str) -> None:
    user_line = f"    Bob de Vries PC9 {display}{suffix} (v31) (lic2/1 201), start Thu 1/7 9:04\n"
    holder = parse_single_feature(f"{USAGE_REPORT.splitlines()[0]}\n{user_line}").holders[0].holder
    assert holder.user == "Bob de Vries"
    assert holder.host == "PC9"
    assert holder.display == display


def test_user_line_without_version_is_parsed() -> None:
    user_line = "    ann pc7 :0 (lic2/1 201), start Thu 1/7 9:04, 2 licenses\n"
    (seat,) = parse_single_feature(f"{USAGE_REPORT.splitlines()[0]}\n{user_line}").holders
    assert seat.holder.user == "ann"
    assert seat.version == ""
    assert seat.count == 2


def test_feature_reports_highest_version_and_latest_expiry() -> None:
    feature = parse_single_feature(
        f'{USAGE_REPORT.splitlines()[0]}\n"CAD" v9.0, vendor: d, expiry: 1-feb-2030\n'
        '"CAD" v12.0, vendor: d, expiry: 1-jan-2030\n"CAD" v8, vendor: d, expiry: 1-jan-2031\n'
    )
    assert feature.version == "12.0"
    assert feature.expires == "2031-01-01"


def test_server_list_may_wrap_to_next_line() -> None:
    """FLEXnet's administration guide shows it that way."""
    wrapped = TRIAD_REPORT.replace(",28000@LIC3", ",\r\n\r\n  28000@LIC3")
    assert read_lmstat(wrapped.encode()) == read_lmstat(TRIAD_REPORT.encode())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "cp1252"])
def test_windows_encodings_parse_like_utf8(encoding: str) -> None:
    text = USAGE_REPORT.replace("ann", "j\xf6rg")
    assert read_lmstat(text.encode(encoding)) == read_lmstat(text.encode())


@pytest.mark.parametrize(
    "format_option, second_server_usage",
    [("--usage", "0 of 7"), ("--json", '"total": 7'), ("--lmstat", "of 7 licenses")],
)
def test_status_shows_feature_of_second_server_with_same_name(
    format_option: str, second_server_usage: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Two independent servers have 5 and 7 seats of the same feature."""
    block = (
        "License server status: 1@lic{0}\nlic{0}: license server UP (MASTER) v11.1\n"
        "Users of f:  (Total of {0} licenses issued;  Total of 0 licenses in use)\n"
    )
    path = tmp_path / "report.txt"
    path.write_text(block.format(5) + block.format(7))
    assert cli.main(["status", "--from", str(path), format_option]) == 0
    assert second_server_usage in capsys.readouterr().out


def test_user_line_with_masked_port_is_parsed() -> None:
    """Users mask port numbers before they share a report."""
    user_line = "    ann PC9 PC9 (v31) (lic2/port 201), start Thu 1/7 9:04\n"
    (seat,) = parse_single_feature(f"{USAGE_REPORT.splitlines()[0]}\n{user_line}").holders
    assert seat.holder.user == "ann"


def test_single_server_report_of_old_lmstat_is_parsed() -> None:
    """Old releases print no server version, no date and no count of the seats in use."""
    status, (feature,) = read_lmstat(
        b"License server status: 1700@speedy\n  speedy: license server UP (MASTER)\n"
        b"Vendor daemon status (on speedy):\n   demo: UP v6.1\nFeature usage info:\n"
        b"Users of f1: (Total of 4 licenses available)\n"
        b'  "f1" v1.000, vendor: demo\n  floating license\n'
        b"    dan host2 19.36.18.26 (v1.000) (speedy/1700 102), start Fri 5/3 7:29, 3 licenses\n"
    )
    assert [(node.state, node.role) for node in status.nodes] == [("master", None)]
    assert feature.total == 4
    assert feature.in_use == 3
    assert feature.holders[0].since == "5/3 07:29"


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
def test_down_server_is_unreachable_with_error_detail(
    text: str, endpoint: str, detail: str
) -> None:
    status, usage = read_lmstat(text.encode())
    (node,) = status.nodes
    assert str(node.endpoint) == endpoint
    assert node.state == "unreachable"
    assert node.detail == detail
    assert status.master is None
    assert usage == ()


def test_three_independent_servers_get_no_triad_roles() -> None:
    """LM_LICENSE_FILE may list several servers, and lmstat prints a block for each."""
    block = "License server status: 27000@lic{0}\nlic{0}: license server UP (MASTER) v11.1\n"
    status = read_lmstat("".join(map(block.format, "123")).encode()).status
    assert [(node.endpoint.host, node.state, node.role) for node in status.nodes] == [
        ("lic1", "master", None),
        ("lic2", "master", None),
        ("lic3", "master", None),
    ]


def test_other_content_or_missing_file_raises_config_error() -> None:
    for content in (b"", b"Note: all is well\n", b"Users of f: none\n", b"\0" * 9):
        with pytest.raises(ConfigError, match="not the output of lmstat"):
            read_lmstat(content)
    with pytest.raises(ConfigError, match="cannot be read"):
        read_lmstat("/no/such/file")


def test_utf16_file_from_powershell_is_parsed(tmp_path: Path) -> None:
    """In PowerShell, ``lmutil lmstat -a > FILE`` writes UTF-16 with CRLF."""
    path = tmp_path / "report.txt"
    path.write_bytes((TRIAD_REPORT + USAGE_REPORT).replace("\n", "\r\n").encode("utf-16"))
    assert read_lmstat(path) == read_lmstat((TRIAD_REPORT + USAGE_REPORT).encode())


@pytest.mark.long
def test_large_report_is_parsed_in_linear_time() -> None:
    """A quadratic parser would exceed the test timeout."""
    user_line = "    ann pc7 :0 (v1.0) (lic1/27000 101), start Thu 1/7 9:04\n"
    heading = "Users of f:  (Total of 1 license issued;  Total of 1 license in use)\n"
    assert len(parse_single_feature(heading + user_line * 50_000).holders) == 50_000
    assert (
        parse_single_feature(f"{heading}    a{' ' * 1_000_000}\n    {'(v' * 500_000}\n").holders
        == ()
    )


def test_docstring_examples_pass() -> None:
    results = doctest.testmod(lmstat)
    assert results.failed == 0
    assert results.attempted == 2


def test_down_vendor_daemon_stays_down_in_lmstat_output(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "report.txt"
    path.write_text(TRIAD_REPORT.replace("UP v11.13.1", "DOWN"))
    cli.main(["status", "--from", str(path), "--lmstat"])
    output = capsys.readouterr().out
    assert ": UP" not in output
    assert read_lmstat(output.encode()) == read_lmstat(path)


def test_date_with_thousands_of_digits_is_ignored() -> None:
    """``int`` raises ValueError for such a number."""
    report = b"status on Mon " + b"1" * 5000 + b"/1/2030\nlic1: license server UP (MASTER)\n"
    assert read_lmstat(report).status.master is not None


def test_limit_on_distinct_servers_is_checked_before_parsing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lmstat, "MAX_SERVERS", 6)
    # Nine copies of a report list only three distinct servers.
    assert read_lmstat(TRIAD_REPORT.encode() * 9).status.master

    # Remove the line parser, to prove that the limit is checked without it.
    monkeypatch.delattr(lmstat, "read_lines")
    with pytest.raises(ConfigError, match="line 19: more than 6 servers"):
        read_lmstat(f"{TRIAD_REPORT}License server status: 1@a,1@b,1@c,1@d\n".encode())
