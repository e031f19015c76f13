"""Replacing a JSON file in the state directory."""

from unittest.mock import patch

import pytest

from palserver.state_dir.json_file import read_json, write_json


def test_failed_write_keeps_old_content_and_leaves_no_temporary_file(tmp_path):
    path = tmp_path / "state.json"
    write_json(path, {"value": "old"})
    with patch("os.fsync", side_effect=OSError("disk full")), pytest.raises(OSError, match="full"):
        write_json(path, {"value": "new"})
    assert read_json(path) == {"value": "old"}
    assert list(tmp_path.iterdir()) == [path]
