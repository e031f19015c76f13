"""Reading and replacing a JSON file in the state directory."""

import os
from unittest.mock import patch

import pytest

from palserver.state_dir.json_file import read_json, write_json
from tests.support.systems import needs_posix


def test_failed_write_keeps_old_content_and_leaves_no_temporary_file(tmp_path):
    path = tmp_path / "state.json"
    write_json(path, {"value": "old"})
    with patch("os.fsync", side_effect=OSError("disk full")), pytest.raises(OSError, match="full"):
        write_json(path, {"value": "new"})
    assert read_json(path) == {"value": "old"}
    assert list(tmp_path.iterdir()) == [path]


def test_file_above_size_limit_is_rejected(tmp_path):
    path = tmp_path / "state.json"
    path.write_text("123")
    assert read_json(path, limit_bytes=3) == 123
    path.write_text("1234")
    with pytest.raises(ValueError, match="too large"):
        read_json(path, limit_bytes=3)


def test_deeply_nested_file_is_rejected(tmp_path):
    path = tmp_path / "state.json"
    path.write_text("[" * 1_000_000)
    with pytest.raises(ValueError, match="too deeply"):
        read_json(path)


@pytest.mark.parametrize("flush, expected_sizes", [(True, [len("{}")]), (False, [])])
def test_whole_content_is_synced_unless_disabled(tmp_path, flush, expected_sizes):
    synced_sizes = []
    with patch("os.fsync", lambda fd: synced_sizes.append(os.fstat(fd).st_size)):
        write_json(tmp_path / "state.json", {}, flush=flush)
    assert synced_sizes == expected_sizes


@needs_posix("user IDs")
@pytest.mark.parametrize("uid", [0, 1000])
def test_only_root_gives_file_to_owner_of_directory(tmp_path, uid):
    with patch("os.geteuid", return_value=uid), patch("os.fchown") as fchown:
        write_json(tmp_path / "state.json", {})
    owners = [call.args[1:] for call in fchown.call_args_list]
    assert owners == ([(tmp_path.stat().st_uid, -1)] if uid == 0 else [])
