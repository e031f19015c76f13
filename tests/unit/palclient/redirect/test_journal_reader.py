"""Reading valid and malformed undo journals."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from palclient.errors import ConfigError
from palclient.redirect.journal_reader import read_journal
from palclient.redirect.plan import undo_redirect
from tests.support.redirect_api import write_ini

JOURNAL_HEADER = b'{"palclient_redirect": 1, "run": "ab"}\n'


def encode_change_record(**overrides: object) -> bytes:
    """Return a valid journal line for one file change, with ``overrides`` applied to its fields."""
    record = {
        "n": 0,
        "path": "p",
        "target": "t",
        "line": 1,
        "old": "",
        "new": "",
        "old_sha256": "a",
        "new_sha256": "b",
        "splices": [],
    }
    return json.dumps(record | overrides).encode() + b"\n"


def test_minimal_journal_is_read(tmp_path: Path) -> None:
    """The malformed journals in this module are variations of this one."""
    content = read_journal(
        str(write_ini(tmp_path, "journal", JOURNAL_HEADER + encode_change_record()))
    )
    assert len(content.changes) == 1


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"[A]\nSERVERNAME=a\n",
        b"{}\n",
        b"[]\n",
        b'{"palclient_redirect": 0, "run": "ab"}\n',
        b'{"palclient_redirect": 1, "run": "../x"}\n',
        JOURNAL_HEADER + b'{"n": 0}\n',
        JOURNAL_HEADER + b'{"n": 0, "became": "what"}\n',
        JOURNAL_HEADER + b'{"n": [], "became": "written"}\n',
        JOURNAL_HEADER + encode_change_record(old_sha256=None, new_sha256=None),
        JOURNAL_HEADER + encode_change_record(splices=[[-1, "", ""]]),
        JOURNAL_HEADER + encode_change_record(splices=[[0, "!", ""]]),
        b"[" * 100_000 + b"\n",
        b"\xff\n",
    ],
)
def test_malformed_journal_is_rejected_with_line_number(tmp_path: Path, content: bytes) -> None:
    with pytest.raises(ConfigError, match="this is not a journal") as exc_info:
        undo_redirect(write_ini(tmp_path, "journal", content))
    assert exc_info.value.line is not None


def test_missing_journal_raises_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot read the journal"):
        undo_redirect(tmp_path / "missing")
