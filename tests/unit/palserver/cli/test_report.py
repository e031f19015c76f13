"""``palserver report``: date ranges, formats and output files."""

import json
from codecs import BOM_UTF8
from pathlib import Path

import pytest

from palserver.state_dir.admin_channel import ServerTimeoutError
from palserver.triad.replication.local_copy import LOCAL_COPY_FILE
from tests.support.usage_rows import make_usage, store_usage


@pytest.fixture
def server(running_server):
    """A server on which Ann has used a seat, around 2030-03-01."""
    running_server.checkout("a")
    running_server.advance(60)
    return running_server


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize(
    "flags, has_usage",
    [("--since=2030-02-25", True), ("--since=2030-03-05", False), ("--until=20300225", False)],
)
def test_report_covers_only_date_range(run_cli, flags, has_usage):
    report = json.loads(run_cli("report", "--json", *flags.split()).out)
    assert bool(report["users"]) == has_usage
    assert "groups" not in report


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize("flags", ["", "--json", "--csv -", "--html -"])
def test_usage_of_older_release_is_explained_once_and_is_no_failure(run_cli, state_dir, flags):
    store_usage(state_dir, make_usage(is_old=1))
    result = run_cli("report", *flags.split())
    assert (result.out + result.err).count("An older release") == 1
    assert result.exit_code == 0


def test_group_report_requests_same_day_and_hosts_from_peers(run_cli, server, send_command):
    server.options.write_text("HOST_GROUP lab pc\n")
    server.run(server.admin.reread())
    day = "2030-03-01"
    result = run_cli("report", "--json", "--by-group", "--since", day, "--until", day)
    assert "groups" in json.loads(result.out)
    assert send_command.call_args.kwargs == {"since": day, "until": day, "hosts": True}


def test_stopped_server_reports_own_history_and_warns_if_in_triad(run_cli, server, state_dir):
    server.stop()
    result = run_cli("report")
    assert "ann" in result.out
    assert result.err == ""
    assert result.exit_code == 0

    (state_dir / LOCAL_COPY_FILE).touch()
    result = run_cli("report", "--json")
    assert "other two servers" in result.err
    assert json.loads(result.out)["users"]
    assert result.exit_code == 1


@pytest.mark.usefixtures("server")
def test_timeout_gives_saved_history_and_fails_report(run_cli, send_command):
    run_cli("report")  # Writes the history file.
    send_command.side_effect = ServerTimeoutError("No response.")
    result = run_cli("report")
    assert "ann" in result.out
    assert "No response." in result.err
    assert result.exit_code == 1


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize("is_partial, exit_code", [(True, 1), (False, 0)])
def test_only_partial_history_fails_report(run_cli, send_command, is_partial, exit_code):
    history = {"rows": [], "missing": ["A gap."], "is_partial": is_partial}
    run_cli("report")  # Writes the history file.
    send_command.side_effect = [history]
    result = run_cli("report", "--csv=-")
    assert '"ann"' in result.out
    assert result.exit_code == exit_code


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize("flag, start", [("--csv", BOM_UTF8 + b'"by"'), ("--html", b"<!doctype")])
def test_report_replaces_empty_file_or_earlier_report(run_cli, flag, start):
    (path := Path("usage.out")).touch()
    for _ in range(2):
        result = run_cli("report", flag, path)
        assert result.exit_code == 0
        assert result.out == ""
        assert path.name in result.err
        assert path.read_bytes().startswith(start)


@pytest.mark.usefixtures("server")
def test_dash_means_standard_output_even_if_such_file_exists(run_cli):
    Path("-").write_text("notes")
    assert run_cli("report", "--csv=-", "--html=new.html").out.startswith('"by"')
    assert Path("-").read_text() == "notes"


@pytest.mark.usefixtures("server")
def test_unwritable_destination_is_reported(run_cli):
    result = run_cli("report", "--csv=missing/usage.csv")
    assert result.exit_code == 1
    assert "missing/usage.csv" in result.err


@pytest.mark.parametrize(
    "flags, message",
    [
        ("--since=soon", "must be a date"),
        ("--since=2030-03-02 --until=2030-03-01", "after --until"),
        ("--csv=a --html=./a", "same destination"),
        ("--csv=- --json", "same destination"),
        ("--csv=a --html=server.pem", "not an earlier report"),
    ],
)
def test_invalid_request_is_rejected_before_writing(run_cli, flags, message):
    Path("server.pem").write_text("key")
    result = run_cli("report", *flags.split())
    assert result.exit_code == 2
    assert message in result.err
    assert not Path("a").exists()
