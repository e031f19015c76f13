"""What ``keep-names`` stored in release 0.16.0, the first to have it, still opens whole.

That release only added values to existing formats, so a single server's files come from running it.
"""

import json
import sys
import time
from datetime import timedelta

import pytest

from palserver.history.usage_counter import local_day
from tests.compat.stored_state import is_json_subset, read_metadata
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.old_names import (
    files_naming,
    log_section,
    shorten_retention_hour,
    store_day,
    store_everywhere,
)
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    SERVER_PROGRAM,
    ReleasedServerProcess,
    install_version,
    run_admin_command,
    run_installed_palserver,
    versioned_triad,
    write_etcd_keys,
)
from tests.support.releases import (
    CURRENT_SOURCE,
    LATEST_RELEASE,
    STORED_FIXTURES_DIR,
    release_source,
)

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(400)]

FIRST_RELEASE = "46dec929"


def days_ago(days):
    return local_day(time.time()) - timedelta(days=days)


def skip_grace_period(node):
    """Make a server delete old names as soon as it has started."""
    arguments = node.command[1 + len(SERVER_PROGRAM) :]
    node.command = [sys.executable, "-P", *shorten_retention_hour(0), *arguments]


def wait_for_deletion(node, keep_days):
    text = f"because keep-names is {keep_days}."
    wait_until(lambda: text in node.output, "names are deleted", TRIAD_TIMEOUT_S)


def read_json(node, *arguments):
    return json.loads(run_admin_command(node, *arguments, "--json"))


def count_checkouts_by_user(report):
    return {row["user"]: row["checkouts"] for row in report["users"]}


def list_gaps(events):
    return [event for event in events["events"] if event["kind"] == "gap"]


def test_single_server_reads_and_continues_deletion_of_release(tmp_path):
    settings_file = tmp_path / "palserver.ini"
    settings_file.write_text("[palserver]\nkeep-names = 30\n")
    options_file = tmp_path / "site.opt"
    options_file.write_text("GROUP design ann olduser\nHOST_GROUP office pc\n")
    flags = "--config", settings_file, "--options", options_file
    with ReleasedServerProcess(tmp_path, release_source(FIRST_RELEASE), *flags) as server:
        server.state_dir.mkdir(mode=0o700)
        for age_days, user in ((40, "olduser"), (20, "miduser"), (5, "ann")):
            store_everywhere(server.state_dir, days_ago(age_days), user, is_old=True)
        skip_grace_period(server)
        wait_for_deletion(server.start(), 30)
        server.stop()
        report = read_json(server, "report", "--by-group")
        events = read_json(server, "events")
        assert count_checkouts_by_user(report) == {"(deleted)": 1, "miduser": 1, "ann": 1}
        assert "(deleted)" in {row["group"] for row in report["groups"]}
        assert len(list_gaps(events)) == 1

        install_version(CURRENT_SOURCE, server)
        assert is_json_subset(report, read_json(server, "report", "--by-group"))
        assert is_json_subset(events, read_json(server, "events"))

        # The release leaves this copy if it is killed during a pass.
        (server.state_dir / "debug.log.new").write_text(log_section(days_ago(20), "miduser"))
        settings_file.write_text("[palserver]\nkeep-names = 10\n")
        wait_for_deletion(server.start(), 10)
        server.stop()
        assert not files_naming(server.state_dir, "miduser")
        assert count_checkouts_by_user(read_json(server, "report")) == {"(deleted)": 2, "ann": 1}
        (gap,) = list_gaps(read_json(server, "events"))
        assert str(days_ago(10)) in gap["detail"]


def test_log_with_repeated_timestamps_and_blank_lines_loses_only_old_lines(tmp_path):
    with ReleasedServerProcess(tmp_path, CURRENT_SOURCE, "--keep-names=30") as server:
        server.state_dir.mkdir(mode=0o700)
        release_source(FIRST_RELEASE).run("failed_log_write", server.state_dir)
        released_text = (server.state_dir / "debug.log").read_text()
        assert "\n\n" in released_text
        assert released_text.count("TIMESTAMP") == 2
        rotated_log = server.state_dir / "debug.log.1"
        rotated_log.write_text(log_section(days_ago(40), "olduser") + released_text)
        skip_grace_period(server)
        wait_for_deletion(server.start(), 30)
        assert rotated_log.read_text() == released_text


def test_warning_stored_without_holders_survives_upgrade(tmp_path):
    with ReleasedServerProcess(tmp_path, release_source(FIRST_RELEASE)) as server:
        assert server.start().checkout(feature="G", user="holder").status == 201
        server.stop()
        server.license_file.write_text(server.license_file.read_text().partition("FEATURE G")[0])
        assert "lose G" in server.start().warnings()
        server.stop()
        (unconfirmed,) = json.loads((server.state_dir / "served.json").read_text())["unconfirmed"]
        assert "holder" not in json.dumps(unconfirmed)

        install_version(CURRENT_SOURCE, server)
        assert "lose G" in server.start().warnings()


def test_report_includes_deleted_names_from_released_etcd_backups(tmp_path):
    """``programs/store_deleted_names.py`` wrote the fixture. Only etcd has its servers' usage."""
    path = STORED_FIXTURES_DIR / FIRST_RELEASE / "deleted-names.json"
    metadata, clock_offset_s = read_metadata(path)
    with versioned_triad(tmp_path, CURRENT_SOURCE, clock_offset_s) as triad:
        write_etcd_keys(triad, metadata["etcd"])
        triad.start()
        assert count_checkouts_by_user(read_json(triad.primary, "report")) == {"(deleted)": 3}


def test_upgraded_server_agrees_with_latest_release_on_keep_names(tmp_path):
    """A server only deletes names while its peers publish the same value."""
    with versioned_triad(tmp_path, release_source(LATEST_RELEASE)) as triad:
        primary, _, tertiary = triad.nodes
        install_version(CURRENT_SOURCE, tertiary)
        for node in triad.nodes:
            node.state_dir.mkdir(mode=0o700)
            store_day(node.state_dir, days_ago(40), "olduser", is_old=True)
            skip_grace_period(node)
            node.command.append("--keep-names=30")
        triad.start()
        for node in triad.nodes:
            wait_for_deletion(node, 30)
        for node in (primary, tertiary):
            result = run_installed_palserver(node, "reread", "--state-dir", node.state_dir)
            assert result.returncode == 0, result.stderr
            assert "no names" not in result.stderr

        primary.command[-1] = "--keep-names=60"
        primary.restart()
        for node in (primary, tertiary):
            wait_until(
                lambda n=node: "no names are deleted" in n.warnings(), "a warning", TRIAD_TIMEOUT_S
            )
            assert "names" in {warning["kind"] for warning in node.status()["warnings"]}
