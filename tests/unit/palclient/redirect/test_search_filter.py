"""A directory search must tell license clients' INI files from those of other applications."""

import json
import os
import shlex
from pathlib import Path

import pytest

from palclient.cli.redirect import main
from palclient.redirect import Why, plan_redirect

NEW_TRIAD = "27000@new1,27000@new2,27000@new3"
ODBC_INI = "[Sales]\nServername = db1.example\n"
CLIENT_FILES = {
    "PALCLIENT.INI": "[Database]\nSERVERNAME=lic1\n",
    "AcmeLicence.ini": "[Main]\nSERVERNAME=lic1\n",
    "keyed.ini": "[Mail]\nSERVERNAME=lic1\nLICENSE_SITE_SETTINGS=yes\n",
    "port.ini": "[Database]\nSERVERNAME=27000@lic1\n",
    "three.ini": "[Main]\nSERVERNAME=Zeus, Hera, lic1\n",
    "url.ini": "[Main]\nSERVERNAME=tcp://27000@lic1\n",
    "semicolons.ini": "[Main]\nSERVERNAME=zeus ; hera ; lic1\n",
    "spaces.ini": "[Main]\nSERVERNAME=lic1 lic2 lic3 ; the old ones\n",
    "at.ini": '[Main]\nSERVERNAME="lic0; @lic1"\n',
    "section.ini": "[Lizenzserver]\nSERVERNAME=lic1\nDriver=a\nDatabase=b\n",
    "short.ini": "[LicServer]\nSERVERNAME=lic1\n",
}
UNRELATED_FILES = {
    "odbc.ini": ODBC_INI,
    ".ODBC.INI": ODBC_INI + "[Stock]\nServername = db2.example\n",
    "php.ini": "[PHP]\nservername=www.example\n",
    "erp.ini": "[License]\nSerial=1\n[DatabaseSettings]\nServerName=db1\n",
    "crm.ini": "[Main]\nServerName=SQL01\\EXPRESS\n",
    "tcp.ini": "[Main]\nServerName=sql01,1433\n",
    "sources.ini": "[Sales]\rDriver=/usr/lib/psqlodbcw.so\rServername=db1\r",
    "login.ini": "[Sales]\nDriver=x\nUID=sa\nServername=db1\n",
    "stock.ini": "[Window]\n[Stock]\nServerName=db1\nDatabase = stock\n",
    "nested.ini": "[MySQL.sales]\nServerName=db1\n",
    "notify.ini": "[E-Mail]\nServerName=relay@mail.example\n",
    "scan.ini": "[Outgoing]\nServerName=mx1\nPort=587\n",
    "DriverLicense.ini": "[Database]\nServerName=sql7\\PLATES\n",
    "plates.ini": "[LicenseDB]\nServerName=db1\n",
    "relays.ini": "[SMTP]\nServerName=mx1,mx2,mx3\n",
    "domain.ini": "[Mail]\nServerName=@mail.example\n",
    "oracle.ini": "[Main]\nServerName=(DESCRIPTION=(ADDRESS=(HOST=db1)))\n",
    "sid.ini": "[Main]\nServerName=db1\nSID=ORCL\nUser=kit\n",
    "alerts.ini": "[Alerts]\nServerName=mx1\nFrom=kit@mail.example\n",
    "print.ini": "[Main]\nServerName=\\\\print01\n",
    "wiki.ini": "[Main]\nServerName=https://wiki.example\n",
    "ftp.ini": "[Main]\nServerName=ftp://kit:1234@files.example\n",
    "game.ini": "[Main]\nServerName=Friday Night Server\n",
}
AMBIGUOUS_FILES = {
    "Cam.ini": "[Network]\nservername = lic1\n[Database]\nDriver=SQLite\n",
    "Silicon.ini": "[Feedback]\nservername = lic1\n; Database=old\n",
    "merge.ini": "[MailMerge]\nservername = lic1\n",
    "step.ini": "[DataExchange]\nservername = lic1\n",
    "studio.ini": "[SQLStudio]\nservername = lic1\n",
    "viewer.ini": "[Main]\nservername = lic1\nDriver=OpenGL\n",
    "mill.ini": "[Main]\nservername = lic1\nDatabase=tools.db\n",
    "flat.ini": "[Main]\nservername = lic1\nSmtpServer=mx1\nSmtpPort=25\n",
}


@pytest.fixture(autouse=True)
def _working_directory(tmp_path, monkeypatch):
    """Work in a temporary directory, with an empty subdirectory ``pc`` for the INI files."""
    monkeypatch.chdir(tmp_path)
    Path("pc").mkdir()


@pytest.fixture
def run_redirect(capsys):
    """Return a function that runs a redirect and returns (exit code, stdout, stderr)."""

    def run(*arguments):
        return main(["--to", NEW_TRIAD, "--journal", "journal", *arguments]), *capsys.readouterr()

    return run


def write_pc_files(files, encoding="ascii"):
    """Write a mapping of file names to texts into the directory ``pc``."""
    for name, text in files.items():
        Path("pc", name).write_bytes(text.encode(encoding))


def read_pc_file(name):
    """Return the text of a file in the directory ``pc``, without translating newlines."""
    return Path("pc", name).read_bytes().decode()


def file_names(results):
    """Return the base names of the files in planned changes or outcomes."""
    return {Path(result.path).name for result in results}


@pytest.mark.parametrize("encoding", ["ascii", "utf-16"])
@pytest.mark.parametrize("directory", ["pc", "p*"])
def test_search_changes_clients_skips_unrelated_and_fails_ambiguous(directory, encoding):
    write_pc_files(CLIENT_FILES | UNRELATED_FILES | AMBIGUOUS_FILES, encoding)
    plan = plan_redirect(directory, to=NEW_TRIAD)
    assert file_names(plan.changes) == {*CLIENT_FILES}
    skipped = [outcome for outcome in plan.outcomes if outcome.why is Why.UNRELATED]
    assert file_names(skipped) == {*UNRELATED_FILES}
    failed = [outcome for outcome in plan.outcomes if outcome.why is Why.AMBIGUOUS]
    assert file_names(failed) == {*AMBIGUOUS_FILES}


@pytest.mark.parametrize("option", ['--ini-name "backup.ini"', '--from "backup01"'])
def test_ambiguous_file_fails_until_suggested_option_selects_it(run_redirect, option):
    write_pc_files({"backup.ini": "[Agent]\nServerName=backup01\n"})
    for arguments in ("pc --check", "pc", "--only-failed report.csv", "--list report.csv"):
        exit_code, _, err = run_redirect(*arguments.split(), "--report", "report.csv")
        assert exit_code == 1
        assert option in err
    assert "backup01" in read_pc_file("backup.ini")
    assert run_redirect("--only-failed", "report.csv", *shlex.split(option))[0] == 0
    assert NEW_TRIAD in read_pc_file("backup.ini")


def test_suggested_options_omit_text_with_shell_syntax():
    write_pc_files({"a&b.ini": "[Agent]\nServerName=$HOST\n"})
    (outcome,) = plan_redirect("pc", to=NEW_TRIAD).outcomes
    assert "--ini-name NAME or --from VALUE." in outcome.reason


@pytest.mark.parametrize("options", [{}, {"add": "License"}, {"ini_names": "palclient.ini"}])
@pytest.mark.parametrize("value", ["", '" "'])
def test_search_skips_empty_value(value, options):
    """With a value, the file would hide the site's TLS settings and access key."""
    write_pc_files({"palclient.ini": f"[License]\nSERVERNAME={value}\n"})
    (outcome,) = plan_redirect("pc", to=NEW_TRIAD, **options).foreseen()
    assert (outcome.status.value, outcome.why) == ("skipped", Why.NO_SERVERNAME)


@pytest.mark.parametrize(
    "edit",
    [{"port": 27005}, {"to": NEW_TRIAD, "add": "License"}, {"to": NEW_TRIAD, "from_host": "lic1"}],
)
def test_every_kind_of_edit_skips_unrelated_files(edit):
    write_pc_files(UNRELATED_FILES)
    assert {outcome.why for outcome in plan_redirect("pc", **edit).foreseen()} == {Why.UNRELATED}


@pytest.mark.parametrize(
    "arguments",
    [
        "pc/odbc.ini",
        "pc pc/odbc.ini",
        "pc/*.ini",
        "**/*.ini",
        "--list list",
    ],
)
def test_explicitly_selected_unrelated_file_is_changed_without_warning(run_redirect, arguments):
    write_pc_files({"odbc.ini": ODBC_INI})
    Path("list").write_text("pc/odbc.ini\n")
    exit_code, out, _ = run_redirect(*arguments.split())
    assert exit_code == 0
    assert NEW_TRIAD in read_pc_file("odbc.ini")
    assert "warning" not in out
    assert "1 file: 1 changed" in out


@pytest.mark.parametrize("arguments", [[], ["--from-host", "srv1"]])
def test_client_file_whose_database_has_same_server_fails(run_redirect, arguments):
    """The database runs on the license server's host, so both sections have the same value."""
    template = "[License]\nServerName=srv1\n[{}]\nServerName=srv1\n"
    write_pc_files({"erp.ini": template.format("Database"), "cam.ini": template.format("Network")})
    exit_code, _, err = run_redirect("pc", *arguments)
    assert exit_code == 1
    assert "section [Database] configures a database" in err
    assert read_pc_file("erp.ini") == template.format("Database")
    assert read_pc_file("cam.ini").count(NEW_TRIAD) == 2


def test_changing_odbc_source_named_licenses_warns(run_redirect):
    """The section name suggests a license client, but the file name suggests a database."""
    write_pc_files({"odbc.ini": ODBC_INI.replace("Sales", "Licenses")})
    _, out, _ = run_redirect("pc")
    assert "odbc.ini, line 2: The old value 'db1.example'" in out


def classify_file(text, name="app.ini", **filters):
    """Write one INI file, and return how a directory search would treat it.

    The result is "ambiguous" (no evidence that it is a license client), "warned" (any
    other warning), or else the status, such as "skipped".
    """
    Path("pc", name).write_bytes(text.encode() if isinstance(text, str) else text)
    (outcome,) = plan_redirect("pc", to=NEW_TRIAD, **filters).foreseen()
    if outcome.why is Why.AMBIGUOUS or "no evidence" in str(outcome.warnings):
        return "ambiguous"
    return "warned" if outcome.warnings else outcome.status.value


@pytest.mark.parametrize(
    "name, text, expected, expected_with_from_host",
    [
        ("odbc.ini", "[Sales]\nServername=lic1", "skipped", "skipped"),
        ("fax.ini", "[SMTP]\nServerName=lic1.corp.example", "skipped", "skipped"),
        ("app.ini", "[A]\nServerName=lic1\nDatabase=b\nPassword=c", "skipped", "skipped"),
        ("app.ini", "[A]\nSERVERNAME=lic1,lic2,lic3\nDatabase=Projects", "warned", "warned"),
        ("app.ini", "[A]\nSERVERNAME=@lic1\nDSN=b", "warned", "warned"),
        ("license.ini", "[A]\nSERVERNAME=lic1\nDatabase=b", "warned", "warned"),
        ("app.ini", "[A]\nSERVERNAME=lic1\nDatabase=b", "skipped", "warned"),
        ("app.ini", "[A]\nSERVERNAME=Main Server lic1", "skipped", "warned"),
        ("app.ini", "[A]\nSERVERNAME=lic1", "ambiguous", "ambiguous"),
    ],
)
def test_file_classification_with_and_without_from_host(
    name, text, expected, expected_with_from_host
):
    """A matching host outweighs weak signs of another application, but not strong ones."""
    assert classify_file(text, name) == expected
    assert classify_file(text, name, from_host="lic1") == expected_with_from_host


@pytest.mark.parametrize(
    "value",
    [
        *("<Server Name>", "YOUR SERVER HERE", "{{ License Host }}", "%SERVER%", "lic1:27000"),
        *("lic1 27000", "Zeus 27000", "lic1 lic2", "alpha beta gamma", "lic1;lic2", "Lic-A, Lic-B"),
        *("Zeus ; Main Server", "lic1 (Main Office)", "lic1/lic2/lic3", "Server-1 Server-2"),
    ],
)
def test_plausible_server_name_is_ambiguous_rather_than_skipped(value):
    assert classify_file(f"[Main]\nSERVERNAME={value}") == "ambiguous"


@pytest.mark.parametrize(
    "value", ["UT2004 Server", "my game server", "Server #1", "[EU] Frag Fest | 24/7", "C:\\srv"]
)
def test_value_that_cannot_be_server_name_is_skipped(value):
    assert classify_file(f"[Main]\nSERVERNAME={value}") == "skipped"


@pytest.mark.parametrize(
    "service_keys, expected",
    [
        ("Database=erp\nUID=sa\nSmtpServer=mx1", "skipped"),
        ("Port=1433\nMailHost=mx1", "skipped"),
        ("Database=erp\nSmtpServer=mx1", "warned"),
        ("SmtpPort=25\nDbHost=db1", "skipped"),
        ("Port=587\nSmtpServer=mx1", "ambiguous"),
        ("Database=erp\nUID=sa\nPort=1433\nDbHost=db1", "ambiguous"),
    ],
)
def test_service_keys_are_ignored_only_if_service_has_own_host_key(service_keys, expected):
    """Database or mail keys suggest that ServerName is not a license server.

    A key such as DbHost cancels that evidence for the database keys, but not for the mail keys.
    """
    assert classify_file(f"[Main]\nServerName=lic1\n{service_keys}", from_host="lic1") == expected


@pytest.mark.parametrize(
    "section",
    [
        *("Database Credentials", "DB_Details", "DatabaseAccess", "SQL Connection String"),
        *("Oracle11g", "SMTP-Gateway", "Mail Service", "EmailAlerts", "Exchange", "MSExchange"),
    ],
)
def test_section_named_after_database_or_mail_service_is_skipped(section):
    assert classify_file(f"[{section}]\nServerName=lic1", from_host="lic1") == "skipped"


def test_file_changed_by_from_host_passes_later_check(capsys):
    """Once its host no longer matches, the Database key must not make the file look unrelated."""
    write_pc_files({"app.ini": "[A]\nSERVERNAME=lic1\nDatabase=b"})
    arguments = ["pc", "--from-host", "lic1", "--to", "new1"]
    main(arguments)
    assert "1 changed" in capsys.readouterr().out
    main([*arguments, "--check"])
    assert "1 already right" in capsys.readouterr().out


OVERSIZE_PADDING = "; padding\n" * 110_000


@pytest.mark.parametrize(
    "name, content, expected, expected_with_from_host",
    [
        ("app.ini", "[A]\nServerName=a\n[B]\nServerName=b", "failed", "skipped"),
        ("app.ini", "[A]\nServerName=a\n[B]\nServerName=lic1", "failed", "failed"),
        ("app.ini", "[A]\nServerName=a\n[B]\nServerName=1@b", "failed", "failed"),
        ("app.ini", "[DB]\nServerName=a\n[B]\nServerName=lic1", "skipped", "failed"),
        ("odbc.ini", "[A]\nServerName=a\n[B]\nServerName=lic1", "skipped", "skipped"),
        ("app.ini", f"{OVERSIZE_PADDING}[A]\nServerName=lic10", "skipped", "skipped"),
        ("app.ini", f"{OVERSIZE_PADDING}[A]\nServerName=lic1", "skipped", "failed"),
        ("app.ini", f"{OVERSIZE_PADDING}[License]\nServerName=a", "failed", "failed"),
        ("app.ini", b"\0\1\2\xff", "skipped", "skipped"),
        ("app.ini", b"\0\1LIC1.corp.example\0b", "skipped", "failed"),
        ("app.ini", b"[SMTP]\nServerName=lic1\n\0", "skipped", "skipped"),
        ("app.ini", "[A]\nSERVERNAME=1@a".encode("utf-16-be"), "failed", "failed"),
        ("app.ini", "[License]\nSERVERNAME=a".encode("utf-32"), "failed", "failed"),
        ("palclient.ini", bytes(512), "failed", "failed"),
        ("license.ini", bytes(512), "failed", "failed"),
    ],
    ids=lambda value: ascii(value[-12:]),
)
def test_search_fails_unusable_file_only_if_it_may_be_client(
    name, content, expected, expected_with_from_host
):
    """Other conflicting, oversized or binary files are skipped."""
    assert classify_file(content, name) == expected
    assert classify_file(content, name, from_host="lic1") == expected_with_from_host
    # When passed by name, the file is always reported as unusable.
    assert plan_redirect(Path("pc", name), to=NEW_TRIAD).outcomes[0].why is Why.UNUSABLE


@pytest.mark.parametrize("arguments", [[], ["--check"]])
def test_truncated_summary_still_names_possible_clients(run_redirect, arguments):
    """The summary lists only 20 skipped files, which the 25 database files would fill."""
    write_pc_files({f"db{number}.ini": f"[DB]\nServerName=db{number}" for number in range(25)})
    write_pc_files({"fax.ini": "[SMTP]\nServerName=lic1", "flat.ini": "SERVERNAME=27000@lic1"})
    _, out, _ = run_redirect("pc", "--from-host", "lic1", *arguments)
    assert "fax.ini: 'lic1' is kept" in out
    assert "flat.ini, line 1: The value '27000@lic1' is not changed" in out


@pytest.mark.parametrize("report", ["report.csv", "report.json"])
def test_list_from_report_omits_unrelated_files_unless_only_those_remain(run_redirect, report):
    """``--list REPORT`` redirects the files in a dry run's report.

    The report marks odbc.ini as unrelated, because its Servername refers to a database.
    """

    def preview_and_apply(directory):
        """Save a dry run's report, redirect its files, and return (exit code, stdout, stderr)."""
        _, out, _ = run_redirect(directory, "--dry-run", "--json", "--report", "report.csv")
        Path("report.json").write_text(out)
        return run_redirect("--list", report)

    write_pc_files({"odbc.ini": ODBC_INI, "port.ini": CLIENT_FILES["port.ini"]})
    exit_code, _, err = preview_and_apply("pc")
    assert exit_code == 0
    assert read_pc_file("odbc.ini") == ODBC_INI
    assert NEW_TRIAD in read_pc_file("port.ini")
    assert "ignoring 1 file marked as unrelated" in err

    # A report that lists nothing but unrelated files selects them.
    Path("pc/port.ini").unlink()
    preview_and_apply("pc")
    assert NEW_TRIAD in read_pc_file("odbc.ini")


@pytest.mark.parametrize(
    "line, expected_line",
    [
        ("Password = open sesame", "Password = ***"),
        ("; DB_PWD=sesame", "; DB_PWD=***"),
        ("SmtpPass=sesame", "SmtpPass=***"),
        ("ApiKey: sesame", "ApiKey: ***"),
        ("Link=Server=db1;Password=sesame;", "Link=Server=db1;Password=***"),
        ("Link=mysql://kit:sesame@db1", "Link=mysql://kit:***@db1"),
        ("Bypass=yes", "Bypass=yes"),
        ("Passive=yes", "Passive=yes"),
    ],
)
def test_diff_masks_passwords(line, expected_line):
    write_pc_files({"app.ini": f"[License]\n{line}\nSERVERNAME=lic1\n{line}\n"})
    assert plan_redirect("pc", to=NEW_TRIAD).diff().count(f"\n {expected_line}\n") == 2


def test_summary_lists_skips_warnings_and_old_values_before_counts(run_redirect):
    write_pc_files(
        {
            "odbc.ini": ODBC_INI,
            "Cam.ini": AMBIGUOUS_FILES["Cam.ini"],
            "short.ini": CLIENT_FILES["short.ini"],
        }
    )

    exit_code, out, err = run_redirect("pc", "--from-host", "lic1")

    skipped, warning, replaced, _, counts, _ = out.replace(os.sep, "/").splitlines()
    assert exit_code == 0
    assert err == "Journal: journal\n"
    assert read_pc_file("odbc.ini") == ODBC_INI
    assert skipped.startswith(
        "skipped: odbc.ini [Sales] (1 file), pc/odbc.ini: 'db1.example' is kept"
    )
    assert skipped.endswith("name it as an argument or select it with --from")
    assert warning.startswith("warning: Cam.ini [Network] (1 file), pc/Cam.ini, line 2: The old")
    assert replaced == "replaced: 'lic1' (2 files, such as pc/Cam.ini)"
    assert counts.startswith("3 files: 2 changed, 0 already right, 1 skipped")

    # A file that is already up to date gets no further warning.
    exit_code, out, err = run_redirect("pc", "--check")
    assert exit_code == 0
    assert err == ""
    assert "Cam.ini" not in out


def test_summary_truncates_changes_but_lists_every_ambiguous_file(run_redirect):
    write_pc_files({f"{number}.ini": AMBIGUOUS_FILES["Cam.ini"] for number in range(30)})
    write_pc_files({f"license{number}.ini": f"[A]\nSERVERNAME=h{number}" for number in range(30)})
    write_pc_files({"web.ini": "[Main]\nServerName=www\x1b[2J\n"})
    _, out, _ = run_redirect("pc", "--check", "--from-host", "*")

    # Each list has 20 entries, and one line that counts the rest.
    assert out.count("needs a change: ") == 21
    assert out.count("would replace: ") == 21
    # The 30 ambiguous files, and web.ini.
    assert out.count("warning: ") == 31
    assert "web.ini, line 2: The old value 'www\\x1b[2J'" in out


@pytest.mark.parametrize(
    "text, expected_code, label",
    [
        ("[A]\nSERVERNAME=@lic1", 3, "needs a change"),
        ("[A]\nSERVERNAME=@x", 9, "not selected"),
        ("[A]", 4, "no SERVERNAME"),
        ("[DB]\nSERVERNAME=x", 4, "skipped"),
    ],
)
def test_check_lists_files_that_determine_exit_code(run_redirect, text, expected_code, label):
    write_pc_files({"a.ini": text, "b.ini": text})
    exit_code, out, _ = run_redirect("pc", "--check", "--from-host", "lic1")
    assert exit_code == expected_code
    findings = "".join(line for line in out.splitlines() if line.startswith(f"{label}: "))
    listed = [str(Path("pc", name)) in findings for name in ("a.ini", "b.ini")]
    assert listed == [True, label != "not selected"]  # That list has one example for each value.


def test_add_skips_unrelated_files_unless_passed_explicitly(run_redirect):
    unrelated_files = {
        "Desktop.ini": "[.ShellClassInfo]\n",
        "php.ini": "[PHP]\n",
        "m.ini": "[SMTP]\n",
    }
    other_files = unrelated_files | {"Cam.ini": "[Window]\n[Database]\n"}
    write_pc_files(other_files | {"Mill.ini": "[License]\n"})

    exit_code, out, err = run_redirect("pc", "--add", "License")
    assert {name: read_pc_file(name) for name in other_files} == other_files
    assert "added SERVERNAME: Mill.ini (1 file, " in out
    # Cam.ini may or may not be a client's file.
    assert exit_code == 1
    assert '--ini-name "Cam.ini"' in err

    run_redirect("pc", "--add", "License", "--ini-name", "Cam.ini")
    assert NEW_TRIAD in read_pc_file("Cam.ini")

    run_redirect("pc/Desktop.ini", "--add", "License")
    assert NEW_TRIAD in read_pc_file("Desktop.ini")


@pytest.mark.parametrize("report", ["report.csv", "report.json"])
def test_retries_remember_whether_file_was_searched_or_explicit(run_redirect, report):
    """``--only-failed REPORT`` skips an unrelated file only if a search had found it.

    Each failed run saves its report as both CSV and JSON. ``report`` is the one to retry from.
    """
    # A NUL byte makes both files fail, in the first run and in the retry.
    write_pc_files(dict.fromkeys(["odbc.ini", ".odbc.ini"], "[License]\nSERVERNAME=lic1\0"))
    for arguments in (["pc", "pc/.odbc.ini"], ["--only-failed", report]):
        exit_code, out, _ = run_redirect(*arguments, "--json", "--report", "report.csv")
        assert exit_code == 1
        Path("report.json").write_text(out)

    # Both turn out to be unrelated. Only .odbc.ini, which was passed explicitly, is changed.
    write_pc_files({"odbc.ini": ODBC_INI, ".odbc.ini": ODBC_INI})
    _, out, _ = run_redirect("--only-failed", report, "--json")
    assert [outcome["why"] for outcome in json.loads(out)["files"]] == ["unrelated", ""]
    assert read_pc_file("odbc.ini") == ODBC_INI
    assert NEW_TRIAD in read_pc_file(".odbc.ini")


@pytest.mark.parametrize(
    "path, expected_code",
    [("pc/odbc.ini", 4), ("pc", 4), ("pc/*.[iI][nN][iI]", 4), ("pc/*.ini", 0)],
)
def test_retry_of_report_without_found_by_skips_unrelated_files(run_redirect, path, expected_code):
    """Older reports lack this column, so paths other than user globs count as search results."""
    write_pc_files({"odbc.ini": ODBC_INI})
    Path("report.csv").write_text(f"path,status\n{path},failed\n")
    exit_code, _, _ = run_redirect("--only-failed", "report.csv")
    assert exit_code == expected_code


@pytest.mark.skipif(os.name != "posix", reason="POSIX only: umask")
@pytest.mark.parametrize("arguments", ["--add License", "--make-ini", "--json --make-ini"])
@pytest.mark.parametrize("umask", [0o022, 0o077])
def test_new_file_unreadable_by_other_users_gets_chmod_hint(run_redirect, arguments, umask):
    previous_umask = os.umask(umask)
    try:
        exit_code, out, err = run_redirect(*arguments.split(), "new.ini")
    finally:
        os.umask(previous_umask)
    assert exit_code == 0
    assert ("chmod" in out) == (umask == 0o077)
    assert "chmod" not in err


def test_summary_lists_every_skipped_file_that_matches_from_host(run_redirect):
    for number in range(25):
        Path(f"pc/selected{number}.ini").write_text("[Database]\nServerName=lic1\n")
        Path(f"pc/other{number}.ini").write_text("[Database]\nServerName=db1\n")
    _, out, _ = run_redirect("--from-host", "lic1", "pc")
    assert [number for number in range(25) if f"selected{number}.ini: " not in out] == []
    assert "skipped: 5 more: " in out  # only 20 of the 25 other files are listed


@pytest.mark.parametrize("filters, reported_value", [({}, "db1"), ({"from_host": "lic*"}, "lic1")])
def test_unrelated_file_is_reported_with_first_entry_matching_filter(filters, reported_value):
    write_pc_files({"odbc.ini": "[A]\nServerName=db1\n[B]\nServerName=lic1\n[C]\nServerName=lic2"})
    (outcome,) = plan_redirect("pc", to=NEW_TRIAD, **filters).outcomes
    assert outcome.old == reported_value


@pytest.mark.parametrize(
    "name, text, why",
    [
        ("app.ini", "[A]\nServerName=a\n[B]\nServerName=a", Why.OTHER_SERVERNAME),
        ("app.ini", "[A]\nServerName=a\n[B]\nServerName=b\n[C]\nServerName=c", Why.UNRELATED),
        ("odbc.ini", "lic1\0\1", Why.UNRELATED),
        ("odbc.ini", "[A]", Why.NO_SERVERNAME),
    ],
)
def test_file_without_matching_entry_is_skipped_with_specific_reason(name, text, why):
    write_pc_files({name: text})
    (outcome,) = plan_redirect("pc", to=NEW_TRIAD, from_host="lic1").outcomes
    assert outcome.why is why


def test_only_entry_of_palclient_ini_is_changed_without_warning():
    """The file name outweighs the section name, which suggests a database."""
    assert classify_file("[Database]\nSERVERNAME=lic1", name="palclient.ini") == "changed"
