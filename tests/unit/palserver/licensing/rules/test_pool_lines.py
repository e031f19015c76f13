"""What a file says is enforced, or named by lint and at the start of a server."""

import pytest

from fakeserver.model.license_files import list_unenforced_settings
from palclient import cli, read_license_file, read_options_file
from palclient.licenses.file import packages
from palclient.licenses.file.signing import new_key
from palclient.licenses.file.text_signing import sign_license
from palserver.licensing.rules.pool_lines import build_pool_lines, find_unserved_lines
from tests.support.simulated.dispatcher import LICENSE_HEADER

LINE = "INCREMENT A acme 1.0 permanent 2 "


def read(lines):
    """Return a license with these lines."""
    return read_license_file((LICENSE_HEADER + lines).encode())


@pytest.mark.parametrize(
    "more, word",
    [
        ("USER_BASED", "USER_BASED"),
        ("host_based=2", "HOST_BASED"),
        ("HOSTID=HOSTNAME=pc", "HOSTID"),
        ("PLATFORMS=x64_n", "PLATFORMS"),
        ("REGION=north", "REGION"),
        ("\nPACKAGE A acme COMPONENTS=B OPTIONS=SUITE_RESERVED", "SUITE_RESERVED"),
    ],
)
def test_a_line_with_a_restriction_is_served_only_by_the_fake(more, word):
    """An unknown keyword may be a restriction."""
    file = read(LINE + more)
    assert "A" in build_pool_lines(file, strict=False)
    assert build_pool_lines(file) == {}
    assert word in dict(find_unserved_lines(file))[3]
    assert word in list_unenforced_settings(file, None)[0]


@pytest.mark.parametrize(
    "more, options, words",
    [
        ("USER_BASED", "", "USER_BASED of A"),
        ("DUP_GROUP=UV", "", "DUP_GROUP of A"),
        ("\nUPGRADE A acme 1.0 2.0 permanent 1", "", "UPGRADE of A"),
        ("\nPACKAGE A acme 2.0 COMPONENTS=B", "", "components are not served"),
        ("", "EXCLUDE A PROJECT x", "PROJECT is not"),
        ("", "EXCLUDE Z USER x", "no feature"),
        ("", "EXCLUDE A:SIGN=12 USER x", "SIGN= is not"),
        ("\nINCREMENT A acme 2 permanent 1", "EXCLUDE A:VERSION=1 USER x", "VERSION= is not"),
        ("", "MAX 1 A USER ALL_USERS\nMAX 2 A USER x", "above line 1"),
        ("DUP_GROUP=U DUP_GROUP=NONE", "", "second DUP_GROUP of A"),
        ("SUITE_DUP_GROUP=U", "", "not enable a suite"),
        ("", "MAX 1 A USER all_users", "literal USER name"),
        ("", "MAX 1 A HOST ALL_HOSTS", "literal HOST name"),
        ("", "EXCLUDE A USER ALL_USERS", "literal USER name"),
        ("", "MAX 1 A GROUP ALL_GROUPS", "limits nobody"),
        ("", "LINGER A 5\nLINGER A 9", "Line 1 takes priority"),
        ("", "MAX_BORROW_HOURS A 5\nMAX_BORROW_HOURS A 9", "Line 2 takes priority"),
    ],
)
def test_lint_and_servers_name_the_same(more, options, words, tmp_path, capsys):
    """As warnings: another license server may enforce it."""
    lic, opt = tmp_path / "a.lic", tmp_path / "a.opt"
    lic.write_text(LICENSE_HEADER + LINE + more)
    opt.write_text(options)
    assert cli.main(["license", "lint", str(lic), "--options", str(opt)]) == 0
    assert words in capsys.readouterr().out
    (logged,) = list_unenforced_settings(read_license_file(lic), read_options_file(opt))
    assert words in logged


def test_what_is_enforced_or_only_describes_is_not_named():
    """The line is served."""
    file = read(LINE + "HOSTID=ANY DUP_GROUP=UH OVERDRAFT=1 BORROW NOTICE=x SN=1 sort=1 SIGN=12")
    options = read_options_file(b"GROUP g x\nMAX_OVERDRAFT A 1\nMAX 1 A GROUP ALL_GROUPS")
    assert [
        *list_unenforced_settings(file, options),
        *find_unserved_lines(file),
        *options.problems,
    ] == []


def test_keywords_that_the_signature_does_not_cover_license_nothing():
    """Anybody can add them in lower case."""
    text = sign_license(f"{LICENSE_HEADER}{LINE}\nPACKAGE A acme 1.0 COMPONENTS=B\n", new_key())
    edited = text.replace(LINE, LINE + "overdraft=9 dup_group=SITE borrow vendor_string=pro")
    edited = read_license_file(edited.replace("COMP", "components=C COMP").encode())
    assert build_pool_lines(edited) == build_pool_lines(read_license_file(text.encode()))
    assert len(list_unenforced_settings(edited, None)) == 5


def test_a_later_package_supersedes_and_components_are_bounded(monkeypatch):
    """Components times enabling lines would grow with the square of the file."""
    monkeypatch.setattr(packages, "MAX_COMPONENTS", 1)
    file = read(
        f"{LINE}\n{LINE}\nPACKAGE A acme COMPONENTS=OLD\n"
        "PACKAGE A acme COMPONENTS=NEW SUPERSEDE ISSUED=1-jan-2030"
    )
    assert {name: len(pool) for name, pool in build_pool_lines(file).items()} == {"A": 2, "NEW": 1}
    assert len(list_unenforced_settings(file, None)) == 2
