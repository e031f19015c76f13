"""Path lists and reports, as various tools save them, are read correctly or rejected."""

import os
from pathlib import Path

import pytest

from palclient import cli
from palclient.cli.redirect.path_lists import LIST_LIMIT_BYTES, read_path_list
from palclient.errors import ConfigError

FAILED_ROWS = "x.ini,failed\r\ny.ini,failed\r\n"


@pytest.fixture(autouse=True)
def _working_directory(tmp_path, monkeypatch):
    """Use an empty temporary directory as the working and home directory."""
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_STATE_HOME", "LOCALAPPDATA", "HOME"):
        monkeypatch.setenv(name, str(tmp_path))


def write_list(content):
    """Write text or bytes to a path list in the working directory, and return its name."""
    Path("list").write_bytes(content.encode() if isinstance(content, str) else content)
    return "list"


@pytest.mark.parametrize(
    "content",
    [
        "x.ini\r\n\ufeffy.ini\r\n\x1a",
        "# name, path\nx.ini\ny.ini",
        '#TYPE Selected.System.IO.FileInfo\n"Length","FullName"\n"1","x.ini"\n"2","y.ini"\n',
        '"FullName"\n"x.ini"\n"FullName"\n"y.ini"\n',
        *("x.ini\r\ny.ini\r\n".encode(codec) for codec in ("utf-16-le", "utf-16-be", "utf-32")),
    ],
)
def test_path_list_written_by_windows_tools_is_read(content):
    """The inputs imitate ``copy a+b``, Export-Csv, and ``>>`` to a new file."""
    assert list(read_path_list(write_list(content), creates=True)) == ["x.ini", "y.ini"]


@pytest.mark.parametrize("only_failed", [False, True])
@pytest.mark.parametrize(
    "content",
    [
        "sep=;\nWeek 3;;\n;;\nWhy;STATUS;Path\n;Failed ;x.ini\nChanged-Since;skipped;y.ini\n;;\n",
        "path,status\nx.ini,failed\n\ufeff#TYPE Row\nstatus,path\nfailed,y.ini\n",
        "status, path\nfailed, x.ini\nfailed, y.ini\n",
        "path,status,old\nx.ini,failed,1@a\0\ny.ini,failed,\n",
        f"path,status\r\n{FAILED_ROWS}".replace(",", "\t").encode("utf-16"),
    ],
)
def test_csv_report_is_read_by_column_name(content, only_failed):
    """Titles, empty rows, case and column order do not matter."""
    assert list(read_path_list(write_list(content), only_failed=only_failed)) == ["x.ini", "y.ini"]


MALFORMED_LISTS = [
    (b"x.ini\r\n" + "y.ini\r\n".encode("utf-16-le"), 2, "UTF-16"),
    (b"x.ini\r\n" * 9900 + "y.ini\r\n".encode("utf-16-le"), 9901, "UTF-16"),
    (b"x.ini\n" + "y.ini\n".encode("utf-32-be"), 2, "UTF-32"),
    ("x.ini\r\n".encode("utf-16") + b"yy.ini\r\n", 2, "UTF-16"),
    ("x.ini\n".encode("utf-16") + b"sales\n", 2, "UTF-16"),
    ("..".encode("utf-16-le"), 1, "UTF-16"),
    (b"path,status\r\n" + FAILED_ROWS.encode("utf-16-le"), 2, "UTF-16"),
    ("\nFullName\n--------\nx.ini\n", 3, "table"),
    ("FullName : x.ini\n", 1, "table"),
    ("x.ini\nPfad\n", 2, "heading"),
    ("x.ini\na long na...\n", 2, "cut off"),
    ("x.ini\ufeffy.ini\n", 1, "invisible"),
    ("x.iniy.ini\n", 1, "garbled"),
    (b"x.ini\nZo\xeb.ini\n", 2, "UTF-8"),
    (FAILED_ROWS, 1, "more than a path"),
    (f"z.ini\npath,status\n{FAILED_ROWS}", 1, "above the header"),
    ('"path","status"\n"Zo?.ini","failed"\n', 2, "ASCII"),
    ("path,status\nx.ini,done\n", 2, "unknown status 'done'"),
    ("path,status,Path\n", 1, "two columns"),
    ('path,status,why\nz.ini,failed,"\n' + FAILED_ROWS * 6000, 2, "quote"),
    ('{\n"files": [\n{"path": "x.ini",', 3, "JSON"),
    ('{"files": [{"path": null, "status": "failed"}]}', 1, "missing its path"),
    (bytes(99), 1, "not text"),
    ("x" * 40_000, 1, "32,767"),
    ("x.ini\n- y.ini\n", 2, "garbled"),
    ("1. x.ini\n", 1, "garbled"),
    ("\u2022 x.ini\n", 1, "garbled"),
    ("4096 x.ini\n", 1, "garbled"),
    ("Clients of v8.x\nx.ini\n", 1, "heading"),
    (".\n\u2514\u2500\u2500 x.ini\n", 2, "tree"),
    (".\n`-- x.ini\n", 2, "tree"),
]


@pytest.mark.parametrize(
    "content, line, cause", MALFORMED_LISTS, ids=[case[2] for case in MALFORMED_LISTS]
)
def test_malformed_list_is_rejected_with_line_and_cause(content, line, cause, capsys):
    arguments = [
        "redirect",
        "--to",
        "1@new",
        "--dry-run",
        "--add",
        "A",
        "--list",
        write_list(content),
    ]
    assert cli.main(arguments) == 2  # ExitCode.USAGE
    out, err = capsys.readouterr()
    assert not out
    assert err.startswith(f"list, line {line}: ")
    assert cause in err


@pytest.mark.parametrize("separator", ["\0", "\n"])
def test_unusual_names_are_accepted_if_files_exist(separator):
    """These names resemble a table rule or a CSV row, or UTF-16 when separated by NULs."""
    names = ["----", "a", "b", "x.ini,1"]
    for name in names:
        Path(name).touch()
    list_file = write_list(separator.join([".", *names, ""]))
    assert list(read_path_list(list_file, creates=True)) == [".", *names]


def test_names_of_new_files_may_contain_spaces_and_digits():
    names = ["Risk 8 client.ini", "2026.ini", "-x.ini", "site.cfg"]
    assert list(read_path_list(write_list("\n".join(names)), creates=True)) == names


def test_oversized_list_is_rejected():
    os.truncate(write_list(""), LIST_LIMIT_BYTES + 1)
    with pytest.raises(ConfigError, match="larger than 256 MiB"):
        read_path_list("list")


LONG_PATH = "é" * 32_768
LONG_LINE = "x" * ((4 << 20) + 1)


@pytest.mark.parametrize("codec", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    "header, row, oversized_row, limit",
    [
        ("a.ini\n", "x.ini\n", LONG_PATH, "32,767"),
        ("a.ini\r\n", "x.ini\r\n", f'"{LONG_PATH}"\r\nx.ini', "32,767"),
        ("a.ini\r", "x.ini\r", f"#{LONG_LINE}\r", "4,194,304"),
        ("status;path\n", "failed;x.ini\n", f'failed;"{LONG_PATH}"\n', "32,767"),
        ("status,path\n", "failed,x.ini\n", f"failed,x.ini,{LONG_LINE}", "4,194,304"),
        (
            '{"files": [\n',
            '{"path": "x.ini", "status": "failed"},\n',
            f'{{"path": "{LONG_PATH}", "status": "failed"}}]}}',
            "32,767",
        ),
    ],
    ids=range(6),
)
def test_overlong_path_or_line_error_gives_line_number_and_limit(
    header, row, oversized_row, limit, codec
):
    with pytest.raises(ConfigError, match=f"line 202: .*{limit}"):
        read_path_list(write_list((header + row * 200 + oversized_row).encode(codec)))


def test_overlong_path_in_nul_separated_list_is_rejected():
    with pytest.raises(ConfigError, match="32,767"):
        read_path_list(write_list("x.ini\0" * 200 + LONG_PATH))


@pytest.mark.parametrize(
    "content",
    [
        f"#{LONG_PATH}\nx.ini{' ' * 40_000}\n",
        f'path,status,old\nx.ini,failed,"{LONG_PATH}\n{LONG_PATH}\n"\n',
        f'{{"diff": "{LONG_LINE}", "files": [{{"path": "x.ini", "status": "failed"}}]}}',
    ],
    ids=["list", "CSV", "JSON"],
)
def test_path_length_limit_ignores_comments_and_other_fields(content):
    assert list(read_path_list(write_list(content))) == ["x.ini"]


def test_overlong_journal_line_error_gives_line_number_and_limit(capsys):
    journal = write_list('{"palclient_redirect": 1, "run": "a"}\n' + "x" * (8 << 20))
    assert cli.main(["redirect", "--dry-run", "--undo", journal]) == 2  # ExitCode.USAGE
    assert "line 2: the line is longer than 8 MiB" in capsys.readouterr().err
