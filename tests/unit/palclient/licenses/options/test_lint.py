"""``license lint`` reports options files that are not read, and user names with a domain."""

import pytest

from palclient import cli
from palclient.licenses.options.reader import read_options_file


def make_license(*vendor_lines):
    """Return a license with a VENDOR line and one feature per vendor, such as "a OPTIONS=x"."""
    lines = ["SERVER lic1 ANY 27000"]
    for line in vendor_lines:
        vendor = line.split()[0]
        lines += [f"VENDOR {line}", f"FEATURE F{vendor} {vendor} 1.0 permanent 3 SIGN=0123ABCD"]
    return "\n".join(lines) + "\n"


@pytest.fixture
def lint(tmp_path, capsys):
    """Return a function that writes ``{name: text}`` files, lints main.lic and returns stdout."""

    def lint(files, *flags):
        for name, text in files.items():
            (tmp_path / name).write_text(text)
        assert cli.main(["license", "lint", str(tmp_path / "main.lic"), *flags]) == 0
        return capsys.readouterr().out

    return lint


@pytest.mark.parametrize(
    "vendors, file_names, expected_names",
    [
        (["a"], ["acme.opt", "Rules.OPT", "._x.opt", "x.options"], ["Rules.OPT", "acme.opt"]),
        (["a"], ["a.opt", "old.opt"], []),
        (["a OPTIONS=rules.opt"], ["rules.opt", "old.opt"], []),
        (["a", "b"], ["x.opt"], ["x.opt"]),
        (["a", "b"], ["a.opt"], []),
        (["a", "b"], ["a.opt", "x.opt"], ["x.opt"]),
        (["a OPTIONS=rules.opt", "b"], ["rules.opt"], []),
    ],
)
def test_unused_options_file_is_reported_if_vendor_has_none(
    lint, vendors, file_names, expected_names
):
    """The file is probably meant for that vendor, but misnamed."""
    output = lint({"main.lic": make_license(*vendors), **dict.fromkeys(file_names, "# none\n")})
    warnings = [line for line in output.splitlines() if " is not read" in line]
    assert [line.partition(" is not read")[0].split()[-1] for line in warnings] == expected_names


def test_options_files_of_other_license_are_not_reported_as_unused(lint):
    licenses = {"main.lic": make_license("a"), "other.lic": make_license("b", "c OPTIONS=x.opt")}
    assert "not read" not in lint({**licenses, "binary.dat": "\0", "b.opt": "", "x.opt": ""})


def test_options_flag_suppresses_unused_file_warning(lint, tmp_path):
    files = {"main.lic": make_license("a"), "x.opt": "# none\n", "y.opt": ""}
    assert "not read" not in lint(files, "--options", str(tmp_path / "x.opt"))


def test_user_name_with_domain_gets_warning_if_file_also_has_short_name(lint):
    """Windows clients report the user as "kit", which the file treats as another user."""
    rules = "GROUP Contractors ann FIRM\\kit\nMAX 3 Fa GROUP Contractors\n"
    assert "will not match" not in lint({"main.lic": make_license("a"), "a.opt": rules})
    output = lint({"a.opt": rules + "EXCLUDE Fa USER kit\n"})
    assert output.count("will not match Windows clients") == 1
    assert "The file also has kit" in output


def test_wildcard_with_domain_is_not_advised_to_become_bare_wildcard(lint):
    output = lint({"main.lic": make_license("a"), "a.opt": "INCLUDEALL USER *@firm.example\n"})
    assert "add each account's name" in output


@pytest.mark.parametrize(
    "rules, has_warning",
    [
        ("EXCLUDE A USER kit@firm.example\nEXCLUDE A USER kit", False),
        ('includeall user kit\nINCLUDEALL USER "FIRM\\kit"', False),
        ('INCLUDE A:VERSION=2 USER FIRM\\kit\nINCLUDE "A VERSION=2" USER kit', False),
        ("GROUP g kit@firm.example ann\nGROUP g kit\nMAX 1 A GROUP g", False),
        ("GROUP g FIRM\\Kit kit\nGROUPCASEINSENSITIVE ON", False),
        ("GROUP g FIRM\\Kit kit", False),
        ("EXCLUDEALL USER FIRM\\Kit\nINCLUDEALL USER ann,kit", True),
        ("EXCLUDE A USER kit@firm.example\nEXCLUDE A USER ann", False),
        ("EXCLUDE A USER kit@firm.example\nEXCLUDE A HOST kit", False),
        ("EXCLUDE A USER kit@firm.example\nEXCLUDE B USER kit", True),
        ("EXCLUDE A USER kit@firm.example\nEXCLUDE A:VERSION=2 USER kit", True),
        ("EXCLUDE A USER kit@firm.example\nINCLUDE A USER kit", True),
        ("EXCLUDE A USER kit@firm.example\nEXCLUDE_BORROW A USER kit", True),
        ("GROUP g kit@firm.example\nGROUP h kit", True),
        ("RESERVE 1 A USER kit@firm.example\nRESERVE 1 A USER kit", True),
        ("MAX 1 A USER kit@firm.example\nMAX 1 A USER kit", True),
        ("EXCLUDE A USER *@firm.example\nEXCLUDE A USER *", True),
    ],
)
def test_domain_warning_ends_once_short_name_has_same_effect(rules, has_warning):
    messages = [problem.message for problem in read_options_file(rules.encode()).problems]
    assert len(messages) == has_warning
    assert all("will not match Windows clients" in message for message in messages)
