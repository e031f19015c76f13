"""Reading the JSON report of an earlier redirect."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from palclient.cli.redirect.path_lists import read_path_list
from palclient.errors import ConfigError


def test_truncated_or_concatenated_json_report_is_rejected(tmp_path: Path) -> None:
    """Reading only part of a report would drop failed files from the retry."""
    text = '{"files": [{"path": "a", "status": "failed", "why": ""}], "diff": "\\n"}'
    for broken in (text * 2, "{}", *(text[:end] for end in range(len(text)))):
        (tmp_path / "report").write_text(broken)
        with pytest.raises(ConfigError, match="not a report"):
            read_path_list(str(tmp_path / "report"), only_failed=True)


def test_json_report_error_gives_line_of_invalid_entry(tmp_path):
    # The brace in the path and the text of the note must not be mistaken for JSON structure.
    rows = [{"path": "a{", "status": "failed"}, {"path": "b", "status": "lost"}]
    (tmp_path / "report").write_text(json.dumps({"notes": ['"files": ['], "files": rows}, indent=2))
    # The second entry starts on line 10.
    with pytest.raises(ConfigError, match="line 10: unknown status 'lost'"):
        read_path_list(str(tmp_path / "report"))
