"""``palclient status``: why there is no master, and ``--from`` with unusual lmstat reports."""

import io
import json

import pytest

from palclient import cli, read_lmstat
from palclient.cli.status import StatusReport, _explain_no_master, _print_text_report
from palclient.core.failover.servername_check import compare_configuration
from palclient.models import ROLES, Endpoint, NodeStatus, TriadStatus

DATE_LINE = "Flexible License Manager status on Thu 12/31/2026 {}:50\n"
SERVER_LINES = (
    "License server status: 1@srv\nsrv: license server UP (MASTER)\nVendor daemon status:\n"
)
DAEMON_UP = "acme: UP v11\n"
DAEMON_DOWN = "acme: The desired vendor daemon is down. (-97,121)\n"
FEATURE_HEADING = "Users of mesh: (Total of 9 licenses issued; Total of 1 license in use)\n"
USER_LINE = "    Jo Ng WS4 WS40.0 (v1) (srv/1 7), start Fri 1/1 0:10\n"


@pytest.fixture
def run_status_from(monkeypatch, capsys):
    """Return a function that pipes a report to ``status``, giving (exit code, stdout, stderr)."""

    def run(text, *arguments):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        return cli.main(["status", "--from", "-", *arguments]), *capsys.readouterr()

    return run


@pytest.mark.parametrize(
    "states, warning_kind, expected_text",
    [
        ("no_quorum unreachable unreachable", "etcd", "two of the three must be running"),
        ("no_quorum no_quorum unreachable", "license", "two of the three must be running"),
        ("no_quorum no_quorum unreachable", "etcd", "2 servers are running, but etcd"),
        (
            "no_quorum no_quorum no_quorum",
            "triad",
            "3 servers are running, but do not form a triad",
        ),
        ("electing electing unreachable", "license", "have not elected a master yet."),
        ("electing electing unreachable", "triad", "if this persists, see the warnings"),
    ],
)
def test_no_master_explanation_depends_on_node_states_and_warnings(
    states, warning_kind, expected_text
):
    """Servers that are running but have no quorum must not be described as down."""
    nodes = [
        NodeStatus(
            endpoint=Endpoint(host=f"lic{number}"),
            state=state,
            quorum=state == "electing",
            warnings=() if state == "unreachable" else ((warning_kind, "Something."),),
        )
        for number, state in enumerate(states.split())
    ]
    assert expected_text in _explain_no_master(
        TriadStatus(nodes=tuple(nodes), master=None), is_from_file=False
    )


@pytest.mark.parametrize(
    "states, first_words, is_definite",
    [
        ("no_quorum no_quorum unreachable", "No seats are granted, and running", True),
        ("no_quorum no_quorum no_quorum", "No seats are granted, and running", True),
        ("unreachable no_quorum unreachable", "No seats are granted, unless the other two", False),
        ("unreachable unreachable unreachable", "SERVERNAME", False),
        ("no_quorum standby unreachable", "SERVERNAME", False),
    ],
)
def test_status_is_definite_only_if_two_servers_have_no_quorum(
    states, first_words, is_definite, capsys
):
    nodes = [
        NodeStatus(
            endpoint=Endpoint(host=role.value),
            state=state,
            role=role,
            quorum=state == "standby",
            master=ROLES[2] if state == "standby" else None,
            triad=("@a", "@b", "@c"),
        )
        for role, state in zip(ROLES, states.split(), strict=True)
    ]
    report = StatusReport(TriadStatus(nodes=tuple(nodes), master=None), (), "--servers")
    _print_text_report(report, is_paginated=True)
    output = capsys.readouterr().out
    assert output.startswith(first_words)
    assert ("No server is serving" in output) is is_definite


@pytest.mark.parametrize(
    "warning, is_printed",
    [("The files differ: @a.", False), ("@a has missed an update.", False), ("Other.", True)],
)
def test_different_files_are_only_reported_if_servers_do_not(warning, is_printed, capsys):
    nodes = tuple(
        NodeStatus(
            endpoint=Endpoint(host=name),
            state="standby",
            configuration=(("licenses", digest),),
            warnings=(("triad", warning),),
        )
        for name, digest in zip("abc", "211", strict=True)
    )
    triad = TriadStatus(nodes=nodes, master=nodes[0])
    report = StatusReport(triad, (), "--servers", findings=compare_configuration(nodes))
    _print_text_report(report, is_paginated=True)
    assert ("different licenses" in capsys.readouterr().err) is is_printed


def test_status_fails_only_if_all_vendor_daemons_are_down(run_status_from):
    assert run_status_from(SERVER_LINES + DAEMON_DOWN)[0] == 6  # ExitCode.NO_QUORUM
    assert run_status_from(SERVER_LINES + DAEMON_DOWN + "other: UP v11\n")[0] == 0


def test_status_uses_names_and_dates_from_report(run_status_from):
    # The report is dated 2026-12-31 23:50. By the server's clock, Jo Ng started on 1/1 at 0:10.
    report = DATE_LINE.format(23) + SERVER_LINES + DAEMON_UP + FEATURE_HEADING + USER_LINE
    _, out, _ = run_status_from(report)
    assert "Jo Ng@WS4: 1 since 2027-01-01T00:10" in out
    _, out, _ = run_status_from(report, "--lmstat")
    assert out.startswith(DATE_LINE.format(23))


def test_report_without_servers_shows_usage_with_warning(run_status_from):
    """Users often send only an excerpt of a report."""
    _, out, err = run_status_from(FEATURE_HEADING + USER_LINE, "--lmstat")
    assert read_lmstat(out.encode()).usage[0].holders[0].since == "1/1 00:10"
    assert "lists no servers" in err


@pytest.mark.parametrize(
    "last_report, expected_code",
    [(SERVER_LINES + DAEMON_DOWN, 6), ("Error getting status: no\n", 5)],
)
def test_only_last_of_concatenated_reports_is_used(run_status_from, last_report, expected_code):
    """A scheduled job may append its reports to one file.

    The first three show a healthy server. The last shows an outage, which must set the exit code.
    """
    earlier_reports = "".join(
        DATE_LINE.format(hour) + SERVER_LINES + DAEMON_UP + FEATURE_HEADING for hour in range(3)
    )
    exit_code, out, err = run_status_from(
        earlier_reports + DATE_LINE.format(3) + last_report, "--json"
    )
    assert exit_code == expected_code
    assert len(json.loads(out)["nodes"]) == 1
    assert json.loads(out)["usage"] == []
    # Each earlier report has six lines.
    assert "line 19: the last report" in err


def test_heading_variants_are_parsed_and_unknown_heading_is_reported(run_status_from):
    """The user below the unknown (German) heading is skipped, not added to the previous feature."""
    _, out, err = run_status_from(
        "Users of a: licenses issued: 2 licenses in use: 0\nUsers of b: No such feature. (-5,1)\n"
        'Feature "c" v1, vendor: acme (Total of 4 licenses issued; Total of 0 licenses in use)\n'
        f"Nutzer von d\n{USER_LINE}"
    )
    assert out.splitlines()[1:] == [
        "a: 0 of 2 in use",
        "b: No such feature. (-5,1)",
        "c: 0 of 4 in use",
    ]
    assert "line 4: not understood" in err
    assert "line 5: skipped" in err


def test_oversized_report_on_stdin_is_rejected(run_status_from, monkeypatch):
    monkeypatch.setattr("palclient.cli.status.SIZE_LIMIT_BYTES", 1 << 20)
    code, _, err = run_status_from(FEATURE_HEADING * 20_000)
    assert code == 2  # ExitCode.USAGE
    assert "larger than 1 MiB" in err
