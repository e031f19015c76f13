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
    "AcmeLicence.ini": "[Main]\nSERVERNAME=lic1\nDatabase=sales\n",
    "keyed.ini": "[Mail]\nSERVERNAME=lic1\nLICENSE_SITE_SETTINGS=yes\n",
    "port.ini": "[Database]\nSERVERNAME=27000@lic1\n",
    "at.ini": '[SMTP]\nSERVERNAME="lic0; @lic1"\n',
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
}
UNKNOWN = {
    "Cam.ini": "[Network]\nservername = lic1\n[Database]\nDriver=SQLite\n",
    "Silicon.ini": "[Feedback]\nservername = lic1\n; Database=old\n",
    "merge.ini": "[MailMerge]\nservername = lic1\n",
    "studio.ini": "[SQLStudio]\nservername = lic1,lic2,lic3\n",
    "viewer.ini": "[Main]\nservername = lic1\nDriver=OpenGL\n",
    "mill.ini": "[Main]\nservername = lic1\nDatabase=tools.db\n",
    "flat.ini": "[Main]\nservername = lic1\nSmtpServer=mx1\nSmtpPort=25\n",
    "unc.ini": "[Main]\nservername = \\\\lic1\\share\n",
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
    assert names(each for each in plan.changes if "--from" in str(each.warnings)) == {*UNKNOWN}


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
        "pc --from db1.example",
        "pc --from-host db1",
    ],
)
def test_a_selected_file_is_changed_without_a_warning(redirect, words):
    write({"odbc.ini": ODBC})
    Path("list").write_text("pc/odbc.ini\n")
    code, out, _ = redirect(*words.split())
    assert (code, NEW in read("odbc.ini"), "warning" in out) == (0, True, False)
    assert "1 file: 1 changed" in out


@pytest.mark.parametrize("words", [[], ["--from-host", "srv1"]])
def test_a_database_on_the_license_host_is_not_changed_silently(redirect, words):
    both = "[License]\nServerName=srv1\n[{}]\nServerName=srv1\n"
    write({"erp.ini": both.format("Database"), "cam.ini": both.format("Network")})
    _, out, _ = redirect("pc", *words)
    assert "erp.ini, line 4: The old value 'srv1'" in out
    assert out.count("warning:") == 1


def test_a_data_source_named_after_licenses_is_not_changed_silently(redirect):
    write({"odbc.ini": ODBC.replace("Sales", "LicenseDB")})
    assert "odbc.ini, line 2: The old value 'db1.example'" in redirect("pc")[1]


def test_the_summary_precedes_the_counts_on_standard_output(redirect):
    write({"odbc.ini": ODBC, "Cam.ini": UNKNOWN["Cam.ini"], "short.ini": CLIENTS["short.ini"]})
    code, out, err = redirect("pc")
    skipped, warning, replaced, counts, _ = out.replace(os.sep, "/").splitlines()
    assert (code, err, read("odbc.ini")) == (0, "Journal: journal\n", ODBC)
    assert skipped.startswith("skipped: pc/odbc.ini: 'db1.example' is kept")
    assert skipped.endswith("name it as an argument or select it with --from")
    assert warning.startswith("warning: pc/Cam.ini, line 2: The old value 'lic1' ")
    assert replaced == "replaced: 'lic1' (2 files, such as pc/Cam.ini)"
    assert counts.startswith("3 files: 2 changed, 0 already right, 1 skipped")
    code, out, err = redirect("pc", "--check")
    assert (code, err, "Cam.ini" in out) == (0, "", False)


def test_the_summary_is_bounded_and_keeps_the_odd_file(redirect):
    write({f"{number}.ini": UNKNOWN["Cam.ini"] for number in range(30)})
    write({f"license{number}.ini": f"[A]\nSERVERNAME=h{number}" for number in range(30)})
    write({"web.ini": "[Main]\nServerName=www\x1b[2J\n"})
    _, out, _ = redirect("pc", "--check")
    assert len(out.splitlines()) == 3 * 21 + 1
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
    assert all(f"{kind}: {Path('pc', name)}" in out for name in ("a.ini", "b.ini"))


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
    write({"odbc.ini": "\0", ".odbc.ini": "\0"})
    for words in (["pc", "pc/.odbc.ini"], ["--only-failed", report]):
        code, out, _ = redirect(*words, "--json", "--report", "report.csv")
        assert code == 1
        Path("report.json").write_text(out)
    write({"odbc.ini": ODBC, ".odbc.ini": ODBC})
    _, out, _ = redirect("--only-failed", report, "--json")
    assert [each["why"] for each in json.loads(out)["files"]] == ["unrelated", ""]
    assert (read("odbc.ini"), NEW in read(".odbc.ini")) == (ODBC, True)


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
    assert (code, "chmod" in out, "chmod" in err) == (0, umask == 0o077, False)
