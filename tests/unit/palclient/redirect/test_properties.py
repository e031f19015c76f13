"""Properties of the redirect, for any content of a file."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from palclient.errors import ConfigError
from palclient.formats.ini import read_ini
from palclient.formats.servername import parse_servername
from palclient.redirect.edit import ServerNameEditOptions, plan_edit
from palclient.redirect.journal_reader import read_journal
from palclient.redirect.plan import plan_redirect, undo_redirect
from palclient.redirect.results import FileChange, Status

NEW_TRIAD = "27000@new1,27000@new2,27000@new3"
EDITS = [
    ServerNameEditOptions(to=parse_servername(NEW_TRIAD)),
    ServerNameEditOptions(to=parse_servername("@x")),
    ServerNameEditOptions(port=28000),
    ServerNameEditOptions(to=parse_servername(NEW_TRIAD), old_values=frozenset({"27000@old"})),
    ServerNameEditOptions(to=parse_servername(NEW_TRIAD), add="License"),
]

LINES = st.sampled_from(
    "[a]|[A] ;x|[License]|[b|SERVERNAME=27000@old| servername = 'x' |ServerName\t=|;"
    ' SERVERNAME=c|SERVERNAME=27000@a;27000@b|SERVERNAME="1@a,2@b,3@c"|k=v||=|é=ü'.split("|")
)
LINE_ENDINGS = st.sampled_from(["\n", "\r\n", "\r", " \x1a\n", ""])
TEXTS = st.lists(st.tuples(LINES, LINE_ENDINGS), max_size=10).map(
    lambda pairs: "".join(line + end for line, end in pairs)
)
ENCODINGS = st.sampled_from(
    [
        (b"", "latin-1"),
        (b"", "utf-8"),
        (b"\xef\xbb\xbf", "utf-8"),
        (b"\xff\xfe", "utf-16-le"),
        (b"\xfe\xff", "utf-16-be"),
    ]
)


@st.composite
def damaged_ini_files(draw: st.DrawFn) -> bytes:
    """Generate an INI file in which up to two bytes are inserted, deleted or replaced."""
    bom, codec = draw(ENCODINGS)
    content = bom + draw(TEXTS).encode(codec)
    offset = draw(st.integers(0, len(content)))
    return (
        content[:offset] + draw(st.binary(max_size=2)) + content[offset + draw(st.integers(0, 2)) :]
    )


@given(damaged_ini_files() | st.binary(max_size=80), st.sampled_from(EDITS))
def test_planned_edit_changes_only_servername_and_is_reversible(
    content: bytes, options: ServerNameEditOptions
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "x.ini")
        path.write_bytes(content)
        planned = plan_edit(str(path), options)
    if not isinstance(planned, FileChange):
        # No edit is planned: the file must be up to date, or the outcome must give a reason.
        assert planned.status is Status.RIGHT or planned.reason
        assert planned.status is not Status.CHANGED
        return

    edited = planned.applied_to(content)
    assert edited is not None
    assert str(read_ini(edited).servername()) == planned.new
    assert planned.reversed().applied_to(edited) == content

    # A splice replaces one byte range. All bytes outside the splices are unchanged.
    old_ranges = [(splice.start, len(splice.old)) for splice in planned.splices]
    new_ranges = [(splice.start, len(splice.old)) for splice in planned.reversed().splices]
    assert remove_ranges(content, old_ranges) == remove_ranges(edited, new_ranges)
    assert planned.hunk.startswith(f"--- {path}")
    if options.add is None:
        for start, length in old_ranges:
            assert (start, start + length) in servername_spans(content)


def remove_ranges(content: bytes, ranges: list[tuple[int, int]]) -> bytes:
    """Return ``content`` without the given (start, length) ranges, which must be sorted."""
    for start, length in reversed(ranges):
        content = content[:start] + content[start + length :]
    return content


def servername_spans(content: bytes) -> list[tuple[int, int]]:
    """Return the (start, end) byte offsets of each SERVERNAME value in an INI file."""
    return [entry.span for entry in read_ini(content).entries()]


@pytest.mark.long(each_python=True)
@settings(max_examples=30)
@given(st.lists(damaged_ini_files(), min_size=1, max_size=4))
def test_undo_restores_original_bytes_of_every_file(contents: list[bytes]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        paths = [Path(directory, f"{number}.ini") for number in range(len(contents))]
        for path, content in zip(paths, contents, strict=True):
            path.write_bytes(content)

        report = plan_redirect(directory, to=NEW_TRIAD).apply(journal=Path(directory, "journal"))
        changed_paths = {outcome.path for outcome in report.of(Status.CHANGED)}
        for path, content in zip(paths, contents, strict=True):
            assert (path.read_bytes() != content) == (str(path) in changed_paths)

        if report.journal is not None:
            undo_redirect(report.journal)
        assert [path.read_bytes() for path in paths] == contents


VALID_JOURNAL = (
    b'{"palclient_redirect": 1, "run": "ab"}\n'
    b'{"n":0,"path":"p","target":"t","line":1,"old":"","new":"",'
    b'"old_sha256":"a","new_sha256":"b","splices":[[0,"YQ==",""]]}\n'
)


@pytest.mark.long(each_python=True)
@given(
    st.integers(0, len(VALID_JOURNAL)),
    st.integers(0, 9),
    st.binary(max_size=9) | st.sampled_from([b"null", b"-1", b"[]", b"{}", b'"', b"1e999", b"NaN"]),
)
def test_damaged_journal_parses_or_raises_config_error(
    offset: int, deleted_count: int, inserted: bytes
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "journal")
        path.write_bytes(
            VALID_JOURNAL[:offset] + inserted + VALID_JOURNAL[offset + deleted_count :]
        )
        try:
            journal = read_journal(str(path))
        except ConfigError:
            return
    assert journal.run.isalnum()
    assert all(isinstance(change, FileChange) for _, change in journal.changes)
