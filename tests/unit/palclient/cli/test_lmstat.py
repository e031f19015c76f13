"""``palclient status --lmstat`` and ``--from``: the shape that monitoring tools read."""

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
from palclient.models import (
    Endpoint,
    FeatureUsage,
    Holder,
    NodeStatus,
    Reservation,
    SeatHolder,
    TriadStatus,
)

AT = datetime(2026, 11, 24, 3, 5)  # noqa: DTZ001 - local time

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
DEAD = NodeStatus(
    endpoint=Endpoint(port=27000, host="lic3"),
    state="unreachable",
    detail="refused: lic3:\nConnection refused",
)
TRIAD = TriadStatus(nodes=(MASTER, STANDBY, DEAD), master=MASTER)

ANN = SeatHolder(
    id="a",
    holder=Holder(user="ann", host="pc7", display=":0", pid=4711, app="risk"),
    count=1,
    since="2026-11-24T03:05:07.123Z",
    version="8.0",
)
POOL = FeatureUsage(feature="RISK_IND80", total=5, in_use=1, reserved=0, queued=0, holders=(ANN,))


@pytest.fixture(autouse=True)
def in_utc(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Make UTC the local time, where the system allows it."""
    if not hasattr(time, "tzset"):
        pytest.skip("POSIX only: time.tzset")
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "UTC")
        time.tzset()
        yield
    time.tzset()


def lines(triad: TriadStatus, usage: tuple[FeatureUsage, ...]) -> list[str]:
    """Return the lines of a report."""
    return list(lmstat.format_report(triad, usage, source="app.ini, line 2", at=AT))


def test_the_report_has_the_shape_of_lmstat() -> None:
    """Servers, master, features, counts and users, as public readers look for them."""
    cy = replace(ANN.holder, user="cy")
    busy = replace(
        POOL,
        in_use=7,
        reserved=3,
        queued=1,
        holders=(ANN, replace(ANN, holder=Holder(user="bob", host="pc7"), count=3, version="")),
        lingering=(
            replace(ANN, holder=cy, count=3, linger_s=50.0, linger_total_s=60.0),
            # Of a server that tells only what is left.
            replace(ANN, holder=cy, linger_s=50.0),
        ),
        queue=(replace(ANN, holder=replace(ANN.holder, user="dan"), version="7.5"),),
        reservations=(Reservation(type="USER", name="eve", count=1),),
        version="8.0",
        vendor="pal",
        expires="permanent",
    )
    idle = replace(POOL, feature="X", total=1, in_use=0, queued=0, holders=())
    assert lines(TRIAD, (busy, idle)) == [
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


def test_the_expiry_has_the_form_of_license_files() -> None:
    """Monitoring plugins warn of licenses that end soon, and know only this form."""
    (line,) = (
        line
        for line in lines(TRIAD, (replace(POOL, expires="2030-01-09"),))
        if line.startswith('  "RISK_IND80"')
    )
    assert line.endswith(", expiry: 09-jan-2030")


def test_without_a_master_no_server_is_up() -> None:
    """T1, T9: reachable does not mean serving, and no tool may report OK."""
    alone = replace(STANDBY, state="no_quorum", quorum=False)
    output = lines(TriadStatus(nodes=(alone, DEAD), master=None), ())
    assert not [line for line in output if "UP" in line or line.startswith("Users of")]
    assert output[5] == 'lic2: The license server cannot serve licenses. (-97,121 "no_quorum")'
    # A monitoring plugin counts each line with these words as a server.
    assert [line.partition(":")[0] for line in output if "license server " in line] == [
        "lic2",
        "lic3",
    ]
    assert output[-1].startswith("Error getting status: Cannot connect to a master.")


def test_servers_on_one_address_have_the_names_of_their_roles() -> None:
    """Tools keep servers by name, and would see one instead of three."""
    nodes = tuple(
        replace(node, endpoint=Endpoint(host="127.0.0.1", port=27000 + number))
        for number, node in enumerate(TRIAD.nodes)
    )
    output = lines(TriadStatus(nodes=nodes, master=nodes[0]), (POOL,))
    assert output[2] == "License server status: 27000@primary,27001@secondary,27002@tertiary"
    assert [line.partition(":")[0] for line in output[5:8]] == ["primary", "secondary", "tertiary"]
    assert "(primary/27000 4711)" in output[-1]


@pytest.mark.parametrize("name", ["ann lee", "ann\nUsers of Y: (9", "\u2028x", "", "a\x1b[2Jb"])
def test_no_name_can_shift_the_columns_or_forge_a_line(name: str) -> None:
    """A client may call itself anything."""
    odd = replace(ANN, holder=replace(ANN.holder, user=name), count=3)
    *_, user = lines(TRIAD, (replace(POOL, holders=(odd,)),))
    assert re.fullmatch(r"    \S+ pc7 :0 \(v8.0\) \(lic1/27000 4711\), start .*, 3 licenses", user)
    assert user.isprintable()


def test_a_start_time_that_is_no_date_is_printed_as_it_is() -> None:
    """The other lines stay useful if a server breaks the protocol."""
    *_, user = lines(TRIAD, (replace(POOL, holders=(replace(ANN, since="this morning"),)),))
    assert user.endswith(", start this_morning")


# ------------------------------------------------------------------------------------------- --from


@pytest.fixture
def report(tmp_path: Path) -> Path:
    """A report in a file."""
    path = tmp_path / "report.txt"
    path.write_text("\n".join(lines(TRIAD, (POOL,))), encoding="utf-8")
    return path


def test_status_shows_a_report_without_asking_a_server(
    report: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """``palclient status --from FILE``."""
    assert cli.main(["status", "--from", str(report)]) == 0
    said = capsys.readouterr().out
    assert said.startswith(f"Report from {report}\n")
    assert re.search(r"27000@lic1 +primary +master\n", said)
    assert "RISK_IND80: 1 of 5 in use\n  ann@pc7: 1 since" in said


def test_a_report_may_come_from_standard_input_and_go_on_as_json(
    report: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """``lmutil lmstat -a | palclient status --from - --json``."""
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(report.read_bytes())))
    assert cli.main(["status", "--from", "-", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["source"] == "standard input"
    (pool,) = document["usage"]
    assert pool["total"] == 5
    assert pool["in_use"] == 1
    assert pool["holders"][0]["display"] == ":0"


def test_a_report_without_a_master_has_the_exit_codes_of_the_triad(
    report: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """API, exit codes: 5 if no server answered, 6 if some did and none serves."""
    for state, code in (("unreachable", 5), ("no_quorum", 6)):
        node = replace(STANDBY, state=state)
        report.write_text("\n".join(lines(TriadStatus(nodes=(node,), master=None), ())))
        assert cli.main(["status", "--from", str(report)]) == code
    assert read_lmstat(report).status.nodes[0].state == "no_quorum"
    # What SERVERNAME has is no reason if the server does not answer.
    assert "No server is serving licenses.\n" in capsys.readouterr().out


def test_a_report_and_servers_to_ask_exclude_each_other(
    report: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """API, exit codes: 2."""
    with pytest.raises(SystemExit) as ended:
        cli.main(["status", "--from", str(report), "--servers", "lic1"])
    assert ended.value.code == 2
    assert "--from cannot be combined" in capsys.readouterr().err
