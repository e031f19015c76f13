"""``palclient status --from``, with reports that are partial, appended or of other releases."""

import io
import json

import pytest

from palclient import cli, read_lmstat

DATE = "Flexible License Manager status on Thu 12/31/2026 {}:50\n"
SERVER = "License server status: 1@srv\nsrv: license server UP (MASTER)\nVendor daemon status:\n"
UP, DOWN = "acme: UP v11\n", "acme: The desired vendor daemon is down. (-97,121)\n"
HEAD = "Users of mesh: (Total of 9 licenses issued; Total of 1 license in use)\n"
USER = "    Jo Ng WS4 WS40.0 (v1) (srv/1 7), start Fri 1/1 0:10\n"


@pytest.fixture
def status(monkeypatch, capsys):
    """Return a function that gives the exit code, the output and the messages for a report."""

    def run(text, *words):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        return cli.main(["status", "--from", "-", *words]), *capsys.readouterr()

    return run


def test_nobody_is_served_if_all_vendor_daemons_are_down(status):
    """One that runs is enough."""
    assert status(SERVER + DOWN)[0] == 6
    assert status(SERVER + DOWN + "other: UP v11\n")[0] == 0


def test_names_and_times_are_those_of_the_report(status):
    """The server may be in the next year already."""
    report = DATE.format(23) + SERVER + UP + HEAD + USER
    assert "Jo Ng@WS4: 1 since 2027-01-01T00:10" in status(report)[1]
    assert status(report, "--lmstat")[1].startswith(DATE.format(23))


def test_features_without_servers_are_shown(status):
    """People send only the part that they ask about."""
    _, out, err = status(HEAD + USER, "--lmstat")
    assert read_lmstat(out.encode()).usage[0].holders[0].since == "1/1 00:10"
    assert "lists no servers" in err


@pytest.mark.parametrize("last, code", [(SERVER + DOWN, 6), ("Error getting status: no\n", 5)])
def test_the_last_of_appended_reports_counts(status, last, code):
    """A scheduled job appends them."""
    earlier = "".join(DATE.format(hour) + SERVER + UP + HEAD for hour in range(3))
    found, out, err = status(earlier + DATE.format(3) + last, "--json")
    assert found == code
    assert len(json.loads(out)["nodes"]) == 1
    assert json.loads(out)["usage"] == []
    assert "line 19: the last report" in err


def test_other_headings_are_read_or_named(status):
    """The user below an unknown one belongs to no feature."""
    _, out, err = status(
        "Users of a: licenses issued: 2 licenses in use: 0\nUsers of b: No such feature. (-5,1)\n"
        'Feature "c" v1, vendor: acme (Total of 4 licenses issued; Total of 0 licenses in use)\n'
        f"Nutzer von d\n{USER}"
    )
    assert out.splitlines()[1:] == [
        "a: 0 of 2 in use",
        "b: No such feature. (-5,1)",
        "c: 0 of 4 in use",
    ]
    assert "line 4: not understood" in err
    assert "line 5: skipped" in err


def test_standard_input_has_the_size_limit_of_a_file(status, monkeypatch):
    """It may never end."""
    monkeypatch.setattr("palclient.cli.status.SIZE_LIMIT_BYTES", 1 << 20)
    code, _, err = status(HEAD * 20_000)
    assert code == 2
    assert "larger than 1 MiB" in err
