"""``palclient status --lmstat`` and ``--from``: the report format that monitoring tools parse."""

from __future__ import annotations

import io
import json
import re
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import pytest

from palclient import cli, read_lmstat
from palclient.cli import lmstat
from palclient.models import Endpoint, Holder, NodeStatus, TriadStatus
from palclient.usage import FeatureUsage, Reservation, SeatHolder

REPORT_TIME = datetime(2026, 11, 24, 3, 5)  # noqa: DTZ001 - local time

MASTER = NodeStatus(
    endpoint=Endpoint(port=27000, host="lic1"),
    state="master",
    quorum=True,
    term=7,
    software="fakeserver/0.1.0",
)
STANDBY = NodeStatus(
    endpoint=Endpoint(port=27000, host="lic2"), state="standby", quorum=True, term=7
)
UNREACHABLE = NodeStatus(
    endpoint=Endpoint(port=27000, host="lic3"),
    state="unreachable",
    detail="refused: lic3:\nConnection refused",
)
TRIAD = TriadStatus(nodes=(MASTER, STANDBY, UNREACHABLE), master=MASTER)

ANN_SEAT = SeatHolder(
    id="a",
    holder=Holder(user="ann", host="pc7", display=":0", pid=4711, app="risk"),
    count=1,
    since="2026-11-24T03:05:07.123Z",
    version="8.0",
)
FEATURE_USAGE = FeatureUsage(
    feature="RISK_IND80", total=5, in_use=1, reserved=0, queued=0, holders=(ANN_SEAT,)
)


@pytest.fixture(autouse=True)
def _utc_time_zone(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Set the local time zone to UTC, or skip the test where that is not possible."""
    if not hasattr(time, "tzset"):
        pytest.skip("POSIX only: time.tzset")
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "UTC")
        time.tzset()
        yield
    time.tzset()


def format_lines(triad: TriadStatus, usage: tuple[FeatureUsage, ...]) -> list[str]:
    """Format a triad's status and usage as lmstat output, and return the lines."""
    return list(lmstat.format_report(triad, usage, source="app.ini, line 2", at=REPORT_TIME))


def test_full_report_matches_lmstat_format() -> None:
    """Third-party monitoring tools parse this exact layout."""
    lingering_holder = replace(ANN_SEAT.holder, user="cy")
    busy_feature = replace(
        FEATURE_USAGE,
        in_use=7,
        reserved=3,
        queued=1,
        holders=(
            ANN_SEAT,
            replace(ANN_SEAT, holder=Holder(user="bob", host="pc7"), count=3, version=""),
        ),
        lingering=(
            replace(ANN_SEAT, holder=lingering_holder, count=3, linger_s=50.0, linger_total_s=60.0),
            # Some servers report only the remaining linger time.
            replace(ANN_SEAT, holder=lingering_holder, linger_s=50.0),
        ),
        queue=(replace(ANN_SEAT, holder=replace(ANN_SEAT.holder, user="dan"), version="7.5"),),
        reservations=(Reservation(type="USER", name="eve", count=1),),
        version="8.0",
        vendor="pal",
        expires="permanent",
    )
    unused_feature = replace(FEATURE_USAGE, feature="X", total=1, in_use=0, queued=0, holders=())
    assert format_lines(TRIAD, (busy_feature, unused_feature)) == [
        "Flexible License Manager status on Tue 11/24/2026 03:05",
        "",
        "License server status: 27000@lic1,27000@lic2,27000@lic3",
        "    License file(s) on lic1: app.ini, line 2:",
        "",
        "lic1: license server UP (MASTER) v0.1.0",
        "lic2: license server UP v0.0",
        (
            "lic3: Cannot connect to license server system."
            ' (-15,570 "refused, lic3, Connection refused")'
        ),
        "",
        "Vendor daemon status (on lic1):",
        "",
        "  pal: UP v0.1.0",
        "Feature usage info:",
        "",
        "Users of RISK_IND80:  (Total of 5 licenses issued;  Total of 10 licenses in use)",
        "",
        '  "RISK_IND80" v8.0, vendor: pal, expiry: permanent(no expiration date)',
        "  floating license",
        "",
        "    1 RESERVATION for USER eve (lic1/27000)",
        "    2 RESERVATIONs for GROUP unknown (lic1/27000)",
        "    ann pc7 :0 (v8.0) (lic1/27000 4711), start Tue 11/24 3:05",
        "    bob pc7 pc7 (v0.0) (lic1/27000 0), start Tue 11/24 3:05, 3 licenses",
        (
            "    cy pc7 :0 (v8.0) (lic1/27000 4711), start Tue 11/24 3:05, 3 licenses"
            "  (linger: 50 / 60)"
        ),
        "    cy pc7 :0 (v8.0) (lic1/27000 4711), start Tue 11/24 3:05  (linger: 50 / 50)",
        "    dan pc7 :0 (v7.5) (lic1/27000 4711) queued for 1 license",
        "",
        "Users of X:  (Total of 1 license issued;  Total of 0 licenses in use)",
    ]


def test_expiry_is_printed_in_license_file_format() -> None:
    """Monitoring plugins that warn about expiring licenses parse only this format."""
    (line,) = (
        line
        for line in format_lines(TRIAD, (replace(FEATURE_USAGE, expires="2030-01-09"),))
        if line.startswith('  "RISK_IND80"')
    )
    assert line.endswith(", expiry: 09-jan-2030")


def test_no_server_is_shown_as_up_without_master() -> None:
    """A reachable server without a quorum grants no seats, so monitoring must not report OK."""
    isolated_node = replace(STANDBY, state="no_quorum", quorum=False)
    output = format_lines(TriadStatus(nodes=(isolated_node, UNREACHABLE), master=None), ())
    assert not [line for line in output if "UP" in line or line.startswith("Users of")]
    assert output[5] == 'lic2: The license server cannot serve licenses. (-97,121 "no_quorum")'
    # A monitoring plugin counts each line with these words as a server.
    assert [line.partition(":")[0] for line in output if "license server " in line] == [
        "lic2",
        "lic3",
    ]
    assert output[-1].startswith("Error getting status: Cannot connect to a master.")


def test_servers_on_same_host_are_named_by_role() -> None:
    """Monitoring tools index servers by name, and would see one instead of three."""
    nodes = tuple(
        replace(node, endpoint=Endpoint(host="127.0.0.1", port=27000 + number))
        for number, node in enumerate(TRIAD.nodes)
    )
    output = format_lines(TriadStatus(nodes=nodes, master=nodes[0]), (FEATURE_USAGE,))
    assert output[2] == "License server status: 27000@primary,27001@secondary,27002@tertiary"
    assert [line.partition(":")[0] for line in output[5:8]] == ["primary", "secondary", "tertiary"]
    assert "(primary/27000 4711)" in output[-1]


@pytest.mark.parametrize("name", ["ann lee", "ann\nUsers of Y: (9", "\u2028x", "", "a\x1b[2Jb"])
def test_user_name_cannot_shift_columns_or_inject_lines(name: str) -> None:
    """Clients can send any user name."""
    seat = replace(ANN_SEAT, holder=replace(ANN_SEAT.holder, user=name), count=3)
    *_, user_line = format_lines(TRIAD, (replace(FEATURE_USAGE, holders=(seat,)),))
    assert re.fullmatch(
        r"    \S+ pc7 :0 \(v8.0\) \(lic1/27000 4711\), start .*, 3 licenses", user_line
    )
    assert user_line.isprintable()


def test_unparsable_start_time_is_printed_as_single_token() -> None:
    """One invalid value from a server must not break the whole report."""
    *_, user_line = format_lines(
        TRIAD, (replace(FEATURE_USAGE, holders=(replace(ANN_SEAT, since="this morning"),)),)
    )
    assert user_line.endswith(", start this_morning")


# ------------------------------------------------------------------------------------------- --from


@pytest.fixture
def report_path(tmp_path: Path) -> Path:
    """Write an lmstat report in which lic1 is the master and ann holds one of five seats."""
    path = tmp_path / "report.txt"
    path.write_text("\n".join(format_lines(TRIAD, (FEATURE_USAGE,))), encoding="utf-8")
    return path


def test_status_from_file_shows_servers_and_usage(
    report_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cli.main(["status", "--from", str(report_path)]) == 0
    out = capsys.readouterr().out
    assert out.startswith(f"Report from {report_path}\n")
    assert re.search(r"27000@lic1 +primary +master\n", out)
    assert "RISK_IND80: 1 of 5 in use\n  ann@pc7: 1 since" in out


def test_status_converts_report_on_stdin_to_json(
    report_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(report_path.read_bytes())))
    assert cli.main(["status", "--from", "-", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["source"] == "standard input"
    (pool,) = document["usage"]
    assert pool["total"] == 5
    assert pool["in_use"] == 1
    assert pool["holders"][0]["display"] == ":0"


def test_status_from_report_without_master_exits_with_5_or_6(
    report_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """As with live servers, 5 means that none responded, and 6 that there is no quorum."""
    for state, code in (("unreachable", 5), ("no_quorum", 6)):
        node = replace(STANDBY, state=state)
        report_path.write_text("\n".join(format_lines(TriadStatus(nodes=(node,), master=None), ())))
        assert cli.main(["status", "--from", str(report_path)]) == code
    assert read_lmstat(report_path).status.nodes[0].state == "no_quorum"
    # For a single server in a saved report, the message gives no cause.
    assert "No server is serving licenses.\n" in capsys.readouterr().out


def test_from_and_servers_options_are_mutually_exclusive(
    report_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exc_info:
        cli.main(["status", "--from", str(report_path), "--servers", "lic1"])
    assert exc_info.value.code == 2  # ExitCode.USAGE
    assert "--from cannot be combined" in capsys.readouterr().err
