"""Reading valid and malformed undo journals."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from palclient.errors import ConfigError
from palclient.redirect.journal_reader import (
    ChangeState,
    extend_states,
    group_by_file,
    read_journal,
)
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


@pytest.mark.parametrize(
    "fields",
    [
        {"n": -1},
        {"n": 0.5},
        {"n": 1 << 27},
        {"line": -1},
        {"line": 1.5},
        {"path": 7},
        {"old_sha256": 7},
        {"registry": r"HKLM\SOFTWARE\FLEXlm License Manager\ACME_LICENSE_FILE", "old": None},
    ],
)
def test_change_record_with_invalid_field_is_rejected_at_its_line(tmp_path, fields):
    journal = write_ini(tmp_path, "journal", JOURNAL_HEADER + encode_change_record(**fields))
    with pytest.raises(ConfigError) as exc_info:
        read_journal(str(journal))
    assert exc_info.value.line == 2


@pytest.mark.parametrize(
    "header, message",
    [
        (b"", "line 1:"),
        (b'{"palclient_redirect": 1, "run": 7}\n', "line 1:"),
        (b'{"palclient_redirect": 2, "run": "ab"}\n', "newer version"),
    ],
)
def test_missing_invalid_or_newer_header_is_rejected(tmp_path, header, message):
    with pytest.raises(ConfigError, match=message):
        read_journal(str(write_ini(tmp_path, "journal", header)))


@pytest.mark.parametrize(
    "event, written_count, expected_numbers",
    [
        ("ended", 1, [0, 1, 3]),
        ("ended", 0, [0, 1, 2, 3]),
        ("ended", 2, [0, 1, 2, 3]),
        ("interrupted", 1, [0, 1, 2, 3]),
    ],
)
def test_unstarted_change_is_dropped_only_if_run_recorded_all_writes(
    tmp_path, event, written_count, expected_numbers
):
    """A change without an outcome needs no undo if the run ended and recorded all of its writes.

    Of five changes, 0 was written, 1 was in progress, 2 has no outcome, 3 has an unknown one and 4
    was left untouched. Only change 2 depends on the end record.
    """
    records = [
        {"n": 0, "became": "written"},
        {"n": 3, "became": "unknown"},
        {"n": 4, "became": "untouched"},
        {"event": event, "written": written_count, "unsure": [1]},
    ]
    lines = [JOURNAL_HEADER, *(encode_change_record(n=number) for number in range(5))]
    lines += [f"{json.dumps(record)}\n".encode() for record in records]

    content = read_journal(str(write_ini(tmp_path, "journal", b"".join(lines))))

    assert [number for number, _ in content.changes] == expected_numbers


@pytest.mark.parametrize(
    "second_old, second_digest, history_length",
    [("lic2", "bb", 2), ("lic1", "cc", 2), ("lic3", "cc", 2), ("lic2", "aa", 1), ("lic2", "cc", 1)],
)
def test_history_restarts_if_edited_file_has_original_servername(
    tmp_path, second_old, second_digest, history_length
):
    """Two runs change one file. An undo must keep an edit that was made between them.

    The first run finds SERVERNAME "lic2" and the file digest "bb". If the second finds "lic2" with
    another digest, the file was reset and edited, so only the second change is kept for the undo.
    """
    records = encode_change_record(n=0, old="lic2", old_sha256="bb")
    records += encode_change_record(n=1, old=second_old, old_sha256=second_digest)
    content = read_journal(str(write_ini(tmp_path, "journal", JOURNAL_HEADER + records)))
    ((_, history),) = group_by_file(content.changes)
    assert len(history) == history_length


@pytest.mark.parametrize("number, added_count", [(0, 0), (1, 0), (2, 1), (5, 4)])
def test_states_are_padded_only_up_to_change_number(number, added_count):
    """``extend_states`` appends just enough OPEN entries to make ``number`` a valid index."""
    states = bytearray([ChangeState.WRITTEN] * 2)
    extend_states(states, number)
    assert list(states[2:]) == [ChangeState.OPEN] * added_count
