"""A folder search among the INI files of other programs."""

import json
import os
from pathlib import Path

import pytest

from palclient.cli.redirect import main
from palclient.redirect import Why, plan_redirect

NEW = "27000@new1,27000@new2,27000@new3"
ODBC = "[Sales]\nServername = db1.example\n"
CLIENTS = {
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
UNRELATED = {
    "odbc.ini": ODBC,
    ".ODBC.INI": ODBC + "[Stock]\nServername = db2.example\n",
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
UNKNOWN = {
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
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("pc").mkdir()


@pytest.fixture
def redirect(capsys):
    def run(*words):
        return main(["--to", NEW, "--journal", "journal", *words]), *capsys.readouterr()

    return run


def write(files, encoding="ascii"):
    for name, text in files.items():
        Path("pc", name).write_bytes(text.encode(encoding))


def read(name):
    return Path("pc", name).read_bytes().decode()


def names(results):
    return {Path(each.path).name for each in results}


@pytest.mark.parametrize("encoding", ["ascii", "utf-16"])
@pytest.mark.parametrize("folder", ["pc", "p*"])
def test_a_workstation_is_classified(folder, encoding):
    write(CLIENTS | UNRELATED | UNKNOWN, encoding)
    plan = plan_redirect(folder, to=NEW)
    assert names(plan.changes) == {*CLIENTS, *UNKNOWN}
    assert names(each for each in plan.outcomes if each.why is Why.UNRELATED) == {*UNRELATED}
    assert names(each for each in plan.changes if "no evidence" in str(each.warnings)) == {*UNKNOWN}


@pytest.mark.parametrize(
    "edit", [{"port": 27005}, {"to": NEW, "add": "License"}, {"to": NEW, "from_host": "lic1"}]
)
def test_every_kind_of_edit_skips_unrelated_files(edit):
    write(UNRELATED)
    assert {each.why for each in plan_redirect("pc", **edit).foreseen()} == {Why.UNRELATED}


@pytest.mark.parametrize(
    "words",
    [
        "pc/odbc.ini",
        "pc pc/odbc.ini",
        "pc/*.ini",
        "**/*.ini",
        "--list list",
    ],
)
def test_a_selected_file_is_changed_without_a_warning(redirect, words):
    write({"odbc.ini": ODBC})
    Path("list").write_text("pc/odbc.ini\n")
    code, out, _ = redirect(*words.split())
    assert code == 0
    assert NEW in read("odbc.ini")
    assert "warning" not in out
    assert "1 file: 1 changed" in out


@pytest.mark.parametrize("words", [[], ["--from-host", "srv1"]])
def test_a_database_on_the_license_host_is_not_changed_silently(redirect, words):
    both = "[License]\nServerName=srv1\n[{}]\nServerName=srv1\n"
    write({"erp.ini": both.format("Database"), "cam.ini": both.format("Network")})
    _, out, _ = redirect("pc", *words)
    assert "erp.ini, line 4: The old value 'srv1'" in out
    assert out.count("warning:") == 1


def test_a_data_source_named_after_licenses_is_not_changed_silently(redirect):
    write({"odbc.ini": ODBC.replace("Sales", "Licenses")})
    assert "odbc.ini, line 2: The old value 'db1.example'" in redirect("pc")[1]


def judge(text, name="app.ini", **filters):
    Path("pc", name).write_bytes(text.encode() if isinstance(text, str) else text)
    (outcome,) = plan_redirect("pc", to=NEW, **filters).foreseen()
    if "no evidence" in str(outcome.warnings):
        return "ambiguous"
    return "warned" if outcome.warnings else outcome.status.value


@pytest.mark.parametrize(
    "name, text, unfiltered, selected",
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
def test_the_rules_also_apply_with_from_host(name, text, unfiltered, selected):
    assert judge(text, name) == unfiltered
    assert judge(text, name, from_host="lic1") == selected


@pytest.mark.parametrize(
    "value",
    [
        *("", "<Server Name>", "YOUR SERVER HERE", "{{ License Host }}", "%SERVER%", "lic1:27000"),
        *("lic1 27000", "Zeus 27000", "lic1 lic2", "alpha beta gamma", "lic1;lic2", "Lic-A, Lic-B"),
        *("Zeus ; Main Server", "lic1 (Main Office)", "lic1/lic2/lic3", "Server-1 Server-2"),
    ],
)
def test_a_value_that_can_name_a_server_is_not_skipped(value):
    assert judge(f"[Main]\nSERVERNAME={value}") == "ambiguous"


@pytest.mark.parametrize(
    "value", ["UT2004 Server", "my game server", "Server #1", "[EU] Frag Fest | 24/7", "C:\\srv"]
)
def test_a_value_that_cannot_name_a_server_is_skipped(value):
    assert judge(f"[Main]\nSERVERNAME={value}") == "skipped"


@pytest.mark.parametrize(
    "keys, result",
    [
        ("Database=erp\nUID=sa\nSmtpServer=mx1", "skipped"),
        ("Port=1433\nMailHost=mx1", "skipped"),
        ("Database=erp\nSmtpServer=mx1", "warned"),
        ("SmtpPort=25\nDbHost=db1", "skipped"),
        ("Port=587\nSmtpServer=mx1", "ambiguous"),
        ("Database=erp\nUID=sa\nPort=1433\nDbHost=db1", "ambiguous"),
    ],
)
def test_a_host_key_only_accounts_for_the_keys_of_its_own_service(keys, result):
    assert judge(f"[Main]\nServerName=lic1\n{keys}", from_host="lic1") == result


@pytest.mark.parametrize(
    "section",
    [
        *("Database Credentials", "DB_Details", "DatabaseAccess", "SQL Connection String"),
        *("Oracle11g", "SMTP-Gateway", "Mail Service", "EmailAlerts", "Exchange", "MSExchange"),
    ],
)
def test_a_section_named_after_a_service_is_skipped(section):
    assert judge(f"[{section}]\nServerName=lic1", from_host="lic1") == "skipped"


def test_a_file_that_from_host_has_changed_is_right_in_the_next_run(redirect):
    write({"app.ini": "[A]\nSERVERNAME=lic1\nDatabase=b"})
    words = ["pc", "--from-host", "lic1", "--to", "new1"]
    assert "1 changed" in redirect(*words)[1]
    assert "1 already right" in redirect(*words, "--check")[1]


PADDING = "; padding\n" * 110_000


@pytest.mark.parametrize(
    "name, content, unfiltered, selected",
    [
        ("app.ini", "[A]\nServerName=a\n[B]\nServerName=b", "failed", "skipped"),
        ("app.ini", "[A]\nServerName=a\n[B]\nServerName=lic1", "failed", "failed"),
        ("app.ini", "[A]\nServerName=a\n[B]\nServerName=1@b", "failed", "failed"),
        ("app.ini", "[DB]\nServerName=a\n[B]\nServerName=lic1", "skipped", "failed"),
        ("odbc.ini", "[A]\nServerName=a\n[B]\nServerName=lic1", "skipped", "skipped"),
        ("app.ini", f"{PADDING}[A]\nServerName=lic10", "skipped", "skipped"),
        ("app.ini", f"{PADDING}[A]\nServerName=lic1", "skipped", "failed"),
        ("app.ini", f"{PADDING}[License]\nServerName=a", "failed", "failed"),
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
def test_an_unusable_file_only_fails_if_it_may_be_a_client(name, content, unfiltered, selected):
    assert judge(content, name) == unfiltered
    assert judge(content, name, from_host="lic1") == selected
    assert plan_redirect(Path("pc", name), to=NEW).outcomes[0].why is Why.UNUSABLE


@pytest.mark.parametrize("words", [[], ["--check"]])
def test_other_files_do_not_crowd_out_one_that_may_be_a_client(redirect, words):
    write({f"db{number}.ini": f"[DB]\nServerName=db{number}" for number in range(25)})
    write({"fax.ini": "[SMTP]\nServerName=lic1", "flat.ini": "SERVERNAME=27000@lic1"})
    _, out, _ = redirect("pc", "--from-host", "lic1", *words)
    assert "fax.ini: 'lic1' is kept" in out
    assert "flat.ini, line 1: The value '27000@lic1' is not changed" in out


@pytest.mark.parametrize("report", ["report.csv", "report.json"])
def test_a_listed_report_leaves_out_unrelated_files_unless_it_has_no_others(redirect, report):
    def preview_and_apply(folder):
        _, out, _ = redirect(folder, "--dry-run", "--json", "--report", "report.csv")
        Path("report.json").write_text(out)
        return redirect("--list", report)

    write({"odbc.ini": ODBC, "port.ini": CLIENTS["port.ini"]})
    code, _, err = preview_and_apply("pc")
    assert code == 0
    assert read("odbc.ini") == ODBC
    assert NEW in read("port.ini")
    assert "ignoring 1 file marked as unrelated" in err
    Path("pc/port.ini").unlink()
    preview_and_apply("pc")
    assert NEW in read("odbc.ini")


@pytest.mark.parametrize(
    "line, shown",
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
def test_a_diff_hides_passwords(line, shown):
    write({"app.ini": f"[License]\n{line}\nSERVERNAME=lic1\n{line}\n"})
    assert plan_redirect("pc", to=NEW).diff().count(f"\n {shown}\n") == 2


def test_the_summary_precedes_the_counts_on_standard_output(redirect):
    write({"odbc.ini": ODBC, "Cam.ini": UNKNOWN["Cam.ini"], "short.ini": CLIENTS["short.ini"]})
    code, out, err = redirect("pc")
    skipped, warning, replaced, _, counts, _ = out.replace(os.sep, "/").splitlines()
    assert code == 0
    assert err == "Journal: journal\n"
    assert read("odbc.ini") == ODBC
    assert skipped.startswith(
        "skipped: odbc.ini [Sales] (1 file), pc/odbc.ini: 'db1.example' is kept"
    )
    assert skipped.endswith("name it as an argument or select it with --from")
    assert warning.startswith("warning: Cam.ini [Network] (1 file), pc/Cam.ini, line 2: The old")
    assert replaced == "replaced: 'lic1' (2 files, such as pc/Cam.ini)"
    assert counts.startswith("3 files: 2 changed, 0 already right, 1 skipped")
    code, out, err = redirect("pc", "--check")
    assert code == 0
    assert err == ""
    assert "Cam.ini" not in out


def test_the_summary_is_bounded_and_keeps_the_odd_file(redirect):
    write({f"{number}.ini": UNKNOWN["Cam.ini"] for number in range(30)})
    write({f"license{number}.ini": f"[A]\nSERVERNAME=h{number}" for number in range(30)})
    write({"web.ini": "[Main]\nServerName=www\x1b[2J\n"})
    _, out, _ = redirect("pc", "--check")
    assert out.count("needs a change: ") == 21
    assert out.count("would replace: ") == 21
    assert out.count("warning: ") == 31
    assert "web.ini, line 2: The old value 'www\\x1b[2J'" in out


@pytest.mark.parametrize(
    "text, code, kind",
    [
        ("[A]\nSERVERNAME=@lic1", 3, "needs a change"),
        ("[A]\nSERVERNAME=@x", 9, "not selected"),
        ("[A]", 4, "no SERVERNAME"),
        ("[DB]\nSERVERNAME=x", 4, "skipped"),
    ],
)
def test_check_names_the_files_behind_its_exit_code(redirect, text, code, kind):
    write({"a.ini": text, "b.ini": text})
    result, out, _ = redirect("pc", "--check", "--from-host", "lic1")
    assert result == code
    findings = "".join(line for line in out.splitlines() if line.startswith(f"{kind}: "))
    assert all(str(Path("pc", name)) in findings for name in ("a.ini", "b.ini"))


def test_add_extends_only_files_that_may_be_clients(redirect):
    others = {"Desktop.ini": "[.ShellClassInfo]\n", "php.ini": "[PHP]\n", "m.ini": "[SMTP]\n"}
    write(others | {"Cam.ini": "[Window]\n[Database]\n", "empty.ini": "[License]\nSERVERNAME=\n"})
    _, out, _ = redirect("pc", "--add", "License")
    assert {name: read(name) for name in others} == others
    assert "added SERVERNAME: Cam.ini (1 file, " in out
    assert "replaced: '' (1 file, " in out
    redirect("pc/Desktop.ini", "--add", "License")
    assert NEW in read("Desktop.ini")


@pytest.mark.parametrize("report", ["report.csv", "report.json"])
def test_repeated_retries_remember_how_each_file_was_found(redirect, report):
    write(dict.fromkeys(["odbc.ini", ".odbc.ini"], "[License]\nSERVERNAME=lic1\0"))
    for words in (["pc", "pc/.odbc.ini"], ["--only-failed", report]):
        code, out, _ = redirect(*words, "--json", "--report", "report.csv")
        assert code == 1
        Path("report.json").write_text(out)
    write({"odbc.ini": ODBC, ".odbc.ini": ODBC})
    _, out, _ = redirect("--only-failed", report, "--json")
    assert [each["why"] for each in json.loads(out)["files"]] == ["unrelated", ""]
    assert read("odbc.ini") == ODBC
    assert NEW in read(".odbc.ini")


@pytest.mark.parametrize(
    "path, code", [("pc/odbc.ini", 4), ("pc", 4), ("pc/*.[iI][nN][iI]", 4), ("pc/*.ini", 0)]
)
def test_an_older_report_is_retried_like_a_search(redirect, path, code):
    write({"odbc.ini": ODBC})
    Path("report.csv").write_text(f"path,status\n{path},failed\n")
    assert redirect("--only-failed", "report.csv")[0] == code


@pytest.mark.skipif(os.name != "posix", reason="POSIX only: umask")
@pytest.mark.parametrize("words", ["--add License", "--make-ini", "--json --make-ini"])
@pytest.mark.parametrize("umask", [0o022, 0o077])
def test_a_new_file_that_users_cannot_read_gets_a_warning(redirect, words, umask):
    before = os.umask(umask)
    try:
        code, out, err = redirect(*words.split(), "new.ini")
    finally:
        os.umask(before)
    assert code == 0
    assert ("chmod" in out) == (umask == 0o077)
    assert "chmod" not in err


def test_the_summary_names_every_selected_file_that_is_skipped(redirect):
    for number in range(25):
        Path(f"pc/selected{number}.ini").write_text("[Database]\nServerName=lic1\n")
        Path(f"pc/other{number}.ini").write_text("[Database]\nServerName=db1\n")
    _, out, _ = redirect("--from-host", "lic1", "pc")
    assert [number for number in range(25) if f"selected{number}.ini: " not in out] == []
    assert "skipped: 5 more: " in out  # the others are still limited
