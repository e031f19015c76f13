"""read_ini: Windows' rules, all encodings, and replacing a value without other changes.

tests/unit/palclient/scenarios has the messages.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from palclient.errors import IniError, PalError, ServerNameError
from palclient.formats.ini import SIZE_LIMIT_BYTES, IniDocument, read_ini, read_ini_bytes
from tests.support.privileges import make_named_pipe

NEW_VALUE = "27001@new1,27001@new2,27001@new3"


def read_value(content: str | bytes, key: str = "SERVERNAME") -> str | None:
    """Return the value of ``key`` in an INI file with this content."""
    entry = read_ini(content.encode("latin-1") if isinstance(content, str) else content).find(key)
    return None if entry is None else entry.value


@pytest.mark.parametrize(
    "content, expected",
    [
        ("[s]\nSERVERNAME=a", "a"),
        ("[s]\nservername = a \n", "a"),
        ("[s]\n \t\v\fServerName\t=\va\f\x1a\n", "a"),
        ("[s]\nSERVERNAME=a=b", "a=b"),
        ('[s]\nSERVERNAME="a"', "a"),
        ("[s]\nSERVERNAME=' a '", " a "),
        ("[s]\nSERVERNAME=\"'a'\"", "'a'"),
        ("[s]\nSERVERNAME=\"a'", "\"a'"),
        ('[s]\nSERVERNAME="', '"'),
        ('[s]\nSERVERNAME=""', ""),
        ("[s]\nSERVERNAME=  ", ""),
        ("[s]\nSERVERNAME=a ; b", "a ; b"),
        ("[s]\nSERVERNAME=%a% \\\n b", "%a% \\"),
        ("[s]\n;SERVERNAME=a", None),
        ("[s]\n  ; SERVERNAME=a\nSERVERNAME=b", "b"),
        ("[s]\n#SERVERNAME=a", None),
        ("[s]\nSERVERNAME: a", None),
        ("[s]\nSERVERNAME", None),
        ("[s]\nSERVERNAME\nSERVERNAME=a", None),
        ("[s]\n servername \t\n[t]\nSERVERNAME=a", "a"),
        ("[s]\nSERVERNAME ; x\nSERVERNAME=a", "a"),
        ("[s]\nMYSERVERNAME=a\nSERVERNAME2=b", None),
        ("[s]\nx=SERVERNAME=a", None),
        ("SERVERNAME=a", None),
        ("SERVERNAME=a\n[s]\nSERVERNAME=b", "b"),
        ("[s] SERVERNAME=a", None),
        ("[s]x\nSERVERNAME=a", "a"),
        ("[s\nSERVERNAME=a", None),
        ("[t]\nSERVERNAME=a\n[s\nSERVERNAME=b", "a"),
        ("[s]\n[s;]x]\nSERVERNAME=a", "a"),
        ("[s]\n[s] ; [x\nSERVERNAME=a", None),
        ("s]\nSERVERNAME=a", None),
        ("[]\nSERVERNAME=a", None),
        ("  [s]\nSERVERNAME=a", "a"),
        (";[s]\nSERVERNAME=a", None),
        ("[s]\nSERVERNAME=a\nSERVERNAME=b", "a"),
        ("[s]\n[t]\n[ S ]\nSERVERNAME=a", None),
        ("[s]\nSERVERNAME=a\n[S]\nSERVERNAME=b", "a"),
        ("[s]\r\rSERVERNAME=a\r\nx=y", "a"),
        ("[s]\n\r\nSERVERNAME=a\x85b\u00a0", "a\x85b\u00a0"),
        ("", None),
    ],
)
def test_value_lookup_matches_windows(content: str, expected: str | None) -> None:
    """The expected values come from GetPrivateProfileString in Wine 8.0."""
    assert read_value(content) == expected


@pytest.mark.parametrize(
    "bom, codec",
    [
        (b"", "latin-1"),
        (b"\xef\xbb\xbf", "utf-8"),
        (b"\xff\xfe", "utf-16-le"),
        (b"\xfe\xff", "utf-16-be"),
    ],
)
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_replacing_value_preserves_other_bytes_in_every_encoding(
    bom: bytes, codec: str, newline: str
) -> None:
    before = newline.join(["; Größe", "[s]", "x=1", "  ServerName = '"])
    after = newline.join(["' \t", "SERVERNAME=b", "y = 2 ; é"])
    document = read_ini(bom + (before + "27000@a" + after).encode(codec))
    entry = document.servername_entry()

    assert entry.value == "27000@a"
    assert entry.line == 4
    assert entry.column == 17
    assert entry.quote == "'"
    assert document.raw[slice(*entry.span)] == "27000@a".encode(codec)
    assert document.spliced(entry, NEW_VALUE) == bom + (before + NEW_VALUE + after).encode(codec)
    assert document.spliced(entry, entry.value) == document.raw


@pytest.mark.parametrize(
    "line", ["K=", "K= ", "K=old", 'K=""', "K = 'old' \x1a", "K=old ; remark", 'K="old']
)
def test_replaced_value_is_read_back(line: str) -> None:
    document = read_ini(f"[s]\r\n{line}\r\nz=1".encode())
    entry = document.find("k")
    assert entry is not None

    result = document.spliced(entry, NEW_VALUE)
    assert read_value(result, "K") == NEW_VALUE
    assert len(result) == len(document.raw) - (entry.span[1] - entry.span[0]) + len(NEW_VALUE)


@pytest.mark.parametrize("text", [" a", "a ", '"a"', "a\nb", "ä", "a\0", "a\tb"])
def test_replacement_that_would_not_round_trip_is_rejected(text: str) -> None:
    document = read_ini(b"[s]\nSERVERNAME=old\n")
    with pytest.raises(IniError, match="line 2"):
        document.spliced(document.servername_entry(), text)


def test_value_with_lone_surrogate_can_be_replaced() -> None:
    document = read_ini(
        b"\xfe\xff" + "[s]\nSERVERNAME=a\ud832b\n".encode("utf-16-be", "surrogatepass")
    )
    result = document.spliced(document.servername_entry(), NEW_VALUE)
    assert result == b"\xfe\xff" + f"[s]\nSERVERNAME={NEW_VALUE}\n".encode("utf-16-be")


@pytest.mark.parametrize(
    "other_content", [b"[s]\nSERVERNAME=b\n", b"[s]\n", b"\xff\xfe[\0s\0]\0\n\0"]
)
def test_replacing_entry_from_other_file_is_rejected(other_content: bytes) -> None:
    """If the file has changed since it was read, the entry's offsets may be wrong."""
    entry = read_ini(b"[s]\nSERVERNAME=a\n").servername_entry()
    with pytest.raises(IniError, match="another file"):
        read_ini(other_content).spliced(entry, NEW_VALUE)


def test_entries_ignored_by_windows_are_flagged_with_warnings() -> None:
    """Windows ignores keys before the first section, repeated keys and repeated sections."""
    document = read_ini(b"K=0\n[a]\nK=1\nK=2\n[b]\nK=3\n[A]\nK=4\n")
    assert [
        (entry.value, entry.section, bool(entry.shadowed_by)) for entry in document.entries("K")
    ] == [
        ("0", None, True),
        ("1", "a", False),
        ("2", "a", True),
        ("3", "b", False),
        ("4", "A", True),
    ]
    assert [warning.line for warning in document.warnings("K")] == [1, 4, 8]


def test_servername_is_read_from_requested_section() -> None:
    document = read_ini(b"[a]\nSERVERNAME=27000@a\n[ B ] x\nSERVERNAME=27000@b\n[c]\n")
    assert str(document.servername(section="b")) == "27000@b"
    assert str(document.servername(section=" A ")) == "27000@a"
    with pytest.raises(
        IniError,
        match=r"section \[c\] has no SERVERNAME. Line 2 is ignored: it is in section \[a\]",
    ):
        document.servername(section="c")


def test_conflicting_sections_raise_error_showing_both_values() -> None:
    document = read_ini(b"[a]\nSERVERNAME=27000@a\n[b]\nSERVERNAME=27000@b\n")
    with pytest.raises(IniError) as exc_info:
        document.servername()
    assert exc_info.value.line == 4
    assert exc_info.value.column == 12
    assert "line 2, [a]: 27000@a" in str(exc_info.value)
    assert "line 4, [b]: 27000@b" in str(exc_info.value)


def test_repeated_section_is_ignored() -> None:
    assert (
        str(read_ini(b"[a]\nSERVERNAME=27000@a\n[A]\nSERVERNAME=27000@b\n").servername())
        == "27000@a"
    )


BOM = b"\xef\xbb\xbf"


def test_repeated_section_is_used_if_bom_hides_first_from_windows() -> None:
    """Windows misses a header directly after a UTF-8 BOM, so an installer appends a second one."""
    document = read_ini(BOM + b"[a]\nSERVERNAME=27000@old\n[b]\n[A]\nSERVERNAME=27000@new\n")
    assert str(document.servername()) == "27000@new"
    assert document.servername_entry(section="a").line == 5
    # One warning for the BOM, and one that points from the old value to the new one.
    assert [(warning.line, "line 5" in warning.message) for warning in document.warnings()] == [
        (1, False),
        (2, True),
    ]


@pytest.mark.parametrize(
    "later_lines, expected",
    [
        (b"", "27000@a"),
        (b"[s]\nx=1\n", "27000@a"),
        (b"[s]\nx=1\n[s]\nSERVERNAME=27000@b\n", "27000@a"),
        (b"SERVERNAME=27000@b\n", "27000@a"),
        (b"[t]\nSERVERNAME=27000@a\n", "27000@a"),
        (b"[s]\nSERVERNAME=27000@b\n[S]\nSERVERNAME=27000@c", "27000@b"),
    ],
)
def test_section_after_bom_is_used_unless_windows_finds_other_value(
    later_lines: bytes, expected: str
) -> None:
    """Windows does not recognize a section header directly after a UTF-8 BOM."""
    document = read_ini(BOM + b"[s]\nSERVERNAME=27000@a\n" + later_lines)
    assert str(document.servername()) == expected


def test_invalid_value_error_has_line_and_column() -> None:
    with pytest.raises(ServerNameError) as exc_info:
        read_ini("[s]\n ServerName =  '27000@a\uff0cb'".encode()).servername()
    assert exc_info.value.line == 2
    assert exc_info.value.column == 24
    assert exc_info.value.position == 7


@pytest.mark.parametrize(
    "content, reason",
    [
        (b"[s]\nSERVERNAME=\0a", "line 2: found a NUL byte"),
        (b"\xef\xbb\xbf[s]\0", "NUL byte"),
        ("[s]\nSERVERNAME=a\n".encode("utf-16-le"), "UTF-16 without a byte order mark"),
        ("[s]\nSERVERNAME=a\n".encode("utf-16-be"), "UTF-16 without a byte order mark"),
        ("[s]\nSERVERNAME=a\n".encode("utf-32"), "UTF-32"),
        ("[s]\nSERVERNAME=a\n".encode("utf-32-be"), "UTF-32"),
        (bytes(8) + b"[s]\nSERVERNAME=a\n", "line 1: found a NUL byte"),
        (b"x" * (SIZE_LIMIT_BYTES + 1), "1 MiB"),
    ],
)
def test_binary_oversized_or_misencoded_content_is_rejected(content: bytes, reason: str) -> None:
    with pytest.raises(IniError, match=reason):
        read_ini(content)


def test_file_at_size_limit_is_accepted() -> None:
    assert read_value(b"[s]\nSERVERNAME=a\n".ljust(SIZE_LIMIT_BYTES)) == "a"


@pytest.mark.parametrize(
    "content, expected_warning",
    [
        (b"\xef\xbb\xbf[s]\nSERVERNAME=a", "UTF-8 BOM"),
        (b"\xef\xbb\xbf;\n[s]\nSERVERNAME=a", None),
        (b"\xfe\xff" + "[s]\nSERVERNAME=a".encode("utf-16-be"), "big-endian"),
        (b"\xff\xfe" + "[s]\nSERVERNAME=a\n".encode("utf-16-le") + b"x", "middle of a character"),
    ],
)
def test_encoding_that_windows_misreads_causes_warning(
    content: bytes, expected_warning: str | None
) -> None:
    document = read_ini(content)
    assert document.servername_entry().value == "a"
    if expected_warning is None:
        assert not document.warnings()
    else:
        (warning,) = document.warnings()
        assert expected_warning in warning.message


def test_read_ini_accepts_str_and_path(tmp_path: Path) -> None:
    path = tmp_path / "palclient.ini"
    path.write_bytes(b"[s]\r\nSERVERNAME=27000@a\r\n")
    for source in (path, str(path)):
        document = read_ini(source)
        assert document.path == str(path)
        assert document.raw == path.read_bytes()
        assert document.mtime_ns == path.stat().st_mtime_ns
        assert document.servername().source == f"{path}, line 2"


def test_unreadable_file_raises_ini_error_with_path_and_cause(tmp_path: Path) -> None:
    (tmp_path / "folder.ini").mkdir()
    names = ["missing.ini", "folder.ini", "nul\0.ini"]
    if sys.platform != "win32":  # where a symbolic link needs a privilege
        (tmp_path / "loop.ini").symlink_to(tmp_path / "loop.ini")
        names.append("loop.ini")
    for name in names:
        path = str(tmp_path / name)
        with pytest.raises(IniError, match="cannot be read") as exc_info:
            read_ini(path)
        assert exc_info.value.path == path
        assert exc_info.value.__cause__ is not None


@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="Windows has no named pipes in folders")
def test_named_pipe_is_rejected_without_blocking(tmp_path: Path) -> None:
    make_named_pipe(tmp_path / "pipe.ini")
    with pytest.raises(IniError, match="not a file"):
        read_ini(tmp_path / "pipe.ini")


@pytest.mark.parametrize("bom, codec", [("", "latin-1"), ("\ufeff", "utf-16-le")])
def test_positions_are_correct_after_thousands_of_duplicate_keys(bom: str, codec: str) -> None:
    """Lines and bytes are counted incrementally, so that such a file takes linear time."""
    document = read_ini((bom + "[s]\n" + "K=1\r\n" * 20_000).encode(codec))
    last = document.entries("K")[-1]
    assert last.line == 20_001
    assert document.raw[slice(*last.span)].decode(codec) == "1"
    assert document.raw[last.span[1] :].decode(codec) == "\r\n"


def test_error_without_path_refers_to_ini_content() -> None:
    with pytest.raises(PalError, match="INI content: no section has a SERVERNAME"):
        read_ini(b"").servername()


def test_document_repr_omits_content() -> None:
    assert (
        repr(read_ini(b"[s]\n" + b"x" * 10_000))
        == "IniDocument(encoding='8-bit', path=None, mtime_ns=None)"
    )
    assert isinstance(read_ini(b""), IniDocument)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has files of unknown size in /proc")
def test_file_reporting_zero_size_is_read_completely() -> None:
    assert read_ini("/proc/self/status").raw.startswith(b"Name:")
    assert read_ini("/proc/self/status").raw.count(b"\n") > 10


@pytest.mark.parametrize("content", [bytes(64), "[s]".encode("utf-32"), b"[s]\0\n"])
def test_damaged_or_misencoded_file_error_starts_with_path(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "palclient.ini"
    path.write_bytes(content)
    with pytest.raises(IniError) as exc_info:
        read_ini(path)
    assert str(exc_info.value).startswith(str(path))


@pytest.mark.parametrize("text, last_line", [("[s]", 1), ("[s]\r\nK=", 2), ("[s]\n\n\nK=", 4)])
def test_truncated_utf_16_warning_points_at_last_line(text: str, last_line: int) -> None:
    (warning,) = read_ini(text.encode("utf-16") + b"x").warnings()
    assert warning.line == last_line
    assert warning.column == 1


@pytest.mark.parametrize("codec", ["latin-1", "utf-8", "utf-16"])
def test_non_ascii_section_and_value_are_decoded_without_warning(codec: str) -> None:
    document = read_ini("[Büro]\nK=grün".encode(codec))
    (entry,) = document.entries("K")
    assert entry.section == "Büro"
    assert entry.value == "grün"
    assert document.warnings("K") == ()


@pytest.mark.parametrize("header", [b"[s]", b"[License1]"])
@pytest.mark.parametrize("newline", [b"\n", b"\r\n"])
def test_entry_hidden_by_key_without_equals_names_that_line(header: bytes, newline: bytes) -> None:
    (warning,) = read_ini(newline.join([header, b"K", b"K=1"])).warnings("K")
    assert warning.line == 3
    assert "line 2" in warning.message


@pytest.mark.parametrize("other_section", [b"[a]", b"[z]"])
def test_section_after_bom_conflicts_with_differently_named_section(other_section: bytes) -> None:
    document = read_ini(BOM + b"[s]\nSERVERNAME=lic2\n" + other_section + b"\nSERVERNAME=lic1")
    with pytest.raises(IniError, match="line 4"):
        document.servername()


@pytest.mark.parametrize(
    "content, expected_flags",
    [
        (BOM + b"[s]\nK=1\nK=2\n[t]\nK=3", [True, False, False]),
        (BOM + b"\n[s]\nK=1", [False]),
        ("[s]\nK=1".encode("utf-16"), [False]),
    ],
)
def test_after_bom_marks_only_entry_that_utf_8_bom_hides(
    content: bytes, expected_flags: list[bool]
) -> None:
    """Windows does not recognize a section header directly after a UTF-8 BOM."""
    assert [entry.after_bom for entry in read_ini(content).entries("K")] == expected_flags


def test_quoted_value_can_be_replaced_by_text_with_outer_spaces() -> None:
    document = read_ini(b"[s]\nSERVERNAME='old'")
    assert document.spliced(document.servername_entry(), " a ") == b"[s]\nSERVERNAME=' a '"


@pytest.mark.parametrize("line, value", [('K=    ""', ""), ('K=   "', '"'), ("K=    'a'", "a")])
def test_only_paired_quotes_are_stripped_after_leading_spaces(line: str, value: str) -> None:
    assert read_value(f"[s]\n{line}", key="K") == value


def test_read_ini_bytes_returns_content_of_damaged_file(tmp_path: Path) -> None:
    path = tmp_path / "palclient.ini"
    path.write_bytes(b"[s]\0\0")
    assert read_ini_bytes(str(path)) == b"[s]\0\0"
