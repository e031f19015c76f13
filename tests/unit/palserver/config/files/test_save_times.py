"""When a server's files were last saved."""

import os
import time

import pytest

from palserver import clock
from palserver.config.files.loader import drop_saved_rules, reload_licenses
from palserver.config.files.options_tracker import OPTIONS_TRACKER_FILE, OptionsFileTracker
from tests.support.simulated.server import DAY_S
from tests.support.systems import needs_posix, skip_on_wine

ACCESS_KEY = "k7Qw2Zr9Lm4Xv8Bn3Tc6Hy1Jd5Fs0PgA\n"


@pytest.fixture
def now_s(config_dir, monkeypatch):  # noqa: ARG001
    """Stop the clock a day ahead of the file system's, and return its time."""
    now_s = int(time.time()) + DAY_S
    monkeypatch.setattr(clock, "wall_s", lambda: now_s)
    return now_s


def date_file(path, modified_s):
    os.utime(path, (modified_s, modified_s))
    return path


def test_each_part_has_time_of_its_latest_file(config_dir, now_s):
    date_file(config_dir.write_license("FEATURE G acme 1.0 permanent 1", name="b.lic"), now_s - 1)
    date_file(config_dir.write("acme.opt", "# No rules.\n"), now_s - 2)
    keys = date_file(config_dir.write("keys", ACCESS_KEY), now_s - 3)
    saved_s = config_dir.load(access_keys=keys).saved_s
    assert saved_s == {"licenses": now_s - 1, "options": now_s - 2, "keys": now_s - 3}


@skip_on_wine("reports the modification time as the creation time")
@pytest.mark.parametrize("offset_s", [-30 * DAY_S, DAY_S], ids=["old", "future"])
def test_copy_that_keeps_modification_time_counts_from_its_arrival(config_dir, now_s, offset_s):
    date_file(config_dir.write_license(), now_s + offset_s)
    assert config_dir.load().saved_s["licenses"] == pytest.approx(now_s - DAY_S, abs=600)


def test_automatic_renewal_changes_only_time_of_licenses(config_dir, now_s):
    options = date_file(config_dir.write("acme.opt", "# No rules.\n"), now_s - 9)
    files = config_dir.load()
    date_file(config_dir.write_license("FEATURE F acme 1.0 permanent 3"), now_s - 1)
    date_file(options, now_s - 1)
    saved_s = reload_licenses(files, now_s).saved_s
    assert saved_s == {"licenses": now_s - 1, "options": now_s - 9, "keys": 0}


@needs_posix("symbolic links")
def test_link_that_is_switched_to_older_file_counts_as_saved(config_dir, now_s):
    link = config_dir.path / "acme.opt"
    link.symlink_to(date_file(config_dir.write("prepared", "# No rules.\n"), now_s - 9))
    os.utime(link, (now_s - 1, now_s - 1), follow_symlinks=False)
    assert config_dir.load().saved_s["options"] == now_s - 1


@pytest.mark.parametrize("text", ["", "EXCLUD F USER leaver\n"], ids=["emptied", "invalid"])
def test_saved_rules_count_instead_of_unusable_options_file(config_dir, now_s, text):
    path = config_dir.write("acme.opt", "EXCLUDE F USER ann\n")
    OptionsFileTracker(config_dir.state_dir).record(str(path), config_dir.load().options)
    date_file(config_dir.state_dir / OPTIONS_TRACKER_FILE, now_s - 9)
    date_file(config_dir.write("acme.opt", text), now_s - 1)
    files = config_dir.load()
    assert files.saved_s["options"] == now_s - 9
    if not text:
        assert drop_saved_rules(files).saved_s["options"] == now_s - 1
