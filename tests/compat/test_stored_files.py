"""The files that a release wrote for its users open whole. ``programs/store.py`` wrote them."""

import json
from pathlib import Path

import pytest

import palclient
from palclient.cli import main
from palclient.platforms import registry
from tests.compat.internals import be_borrower, set_clock
from tests.support.ports import closed_port
from tests.support.releases import RELEASES, STORED_FIXTURES_DIR, home_environment, release_source
from tests.support.stubs.registry import FakeRegistry

ORIGINAL = b"[License]\r\nSERVERNAME=1@old\r\n"


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)


@pytest.fixture(params=RELEASES)
def files(request, tmp_path):
    """Put the files of a release into the working folder."""
    folder = json.dumps(str(tmp_path))[1:-1].encode()
    for path in (STORED_FIXTURES_DIR / request.param).glob("*.*"):
        Path(path.name).write_bytes(path.read_bytes().replace(b"FOLDER", folder))


@pytest.mark.usefixtures("files")
@pytest.mark.parametrize("is_continued", [False, True])
def test_a_journal_is_undone(is_continued):
    """Also after this version has added a run to it."""
    if is_continued:
        assert main(["redirect", "a.ini", "--port", "2", "--journal", "journal.jsonl"]) == 0
    assert Path("a.ini").read_bytes() != ORIGINAL
    assert main(["redirect", "--undo", "journal.jsonl"]) == 0
    assert Path("a.ini").read_bytes() == ORIGINAL


@pytest.mark.usefixtures("files")
@pytest.mark.parametrize("files", RELEASES[2:], indirect=True)
def test_a_journal_with_registry_values_is_undone(monkeypatch):
    """The file and the value."""
    key, stand_in = r"HKLM\SOFTWARE\FLEXlm License Manager", FakeRegistry()
    monkeypatch.setattr(registry, "get_registry", lambda: stand_in)
    stand_in[key]["ACME_LICENSE_FILE"] = r"C:\a.lic;1@new"
    assert main(["redirect", "--undo", "registry.jsonl"]) == 0
    assert stand_in[key] == {"ACME_LICENSE_FILE": r"C:\a.lic;1@old"}
    assert Path("a.ini").read_bytes() == ORIGINAL


@pytest.mark.usefixtures("files")
@pytest.mark.parametrize("options", ["--undo", "a.ini --port 2 --journal"])
def test_a_newer_journal_is_refused_and_untouched(options, capsys):
    """Neither undone nor continued."""
    journal, ini = Path("journal.jsonl"), Path("a.ini").read_bytes()
    newer = b'{"palclient_redirect": 99}\n' + journal.read_bytes().partition(b"\n")[2]
    journal.write_bytes(newer)
    assert main(["redirect", *options.split(), journal.name]) == 2
    assert "newer version of palclient" in capsys.readouterr().err
    assert journal.read_bytes() == newer
    assert Path("a.ini").read_bytes() == ini


@pytest.mark.usefixtures("files")
@pytest.mark.parametrize("report", ["report.csv", "report.json"])
@pytest.mark.parametrize(
    "option,paths", [("--list", ["a.ini", "missing.ini"]), ("--only-failed", ["missing.ini"])]
)
def test_a_report_names_its_files(report, option, paths, capsys):
    """The old table is also recognized as one that may be overwritten."""
    assert main(["redirect", option, report, "--port", "2", "--json", "--report=report.csv"]) == 1
    assert [each["path"] for each in json.loads(capsys.readouterr().out)["files"]] == paths


@pytest.mark.usefixtures("files")
@pytest.mark.parametrize("files", RELEASES[7:], indirect=True)
@pytest.mark.parametrize("report", ["search.csv", "search.json"])
def test_a_retry_knows_how_each_file_in_a_report_was_found(report, capsys):
    """All files now hold mail settings, which are changed only in a file that the user named."""
    Path("apps").mkdir()
    for name in ("apps/mail.ini", "apps/searched.ini", "named.ini"):
        Path(name).write_text("[SMTP]\nServerName=smtp.example.com\n")
    assert main(["redirect", "--only-failed", report, "--to", "1@new", "--json"]) == 0
    rows = json.loads(capsys.readouterr().out)["files"]
    results = {Path(row["path"]).name: (row["status"], row["found_by"]) for row in rows}
    assert results == {"searched.ini": ("skipped", "search"), "named.ini": ("changed", "name")}


@pytest.mark.usefixtures("files")
def test_a_signed_license_verifies():
    """Until a line is changed."""
    path = Path("license.dat")
    features = palclient.read_license_file(path).features
    assert [(each.name, each.count) for each in features] == [("F", 4), ("G", 1)]
    lint = ["license", "lint", path.name, "--publisher-key", features[0].sign.split(":")[1]]
    assert main(lint) == 0
    path.write_text(path.read_text().replace("permanent 4", "permanent 5"))
    assert main(lint) == 1


@pytest.mark.parametrize("commit", RELEASES)
def test_a_key_of_a_release_signs_what_the_release_accepts(commit):
    """The release makes the key now, so that no private key is in the repository."""

    def old(line):
        release_source(commit).run("command", *line.split())

    options = "--servers 27000@lic1 --hostids 0000000000a1 --feature F=1 --key key.pem"
    old(f"license new old.dat {options}")
    key = Path("key.pem").read_bytes()
    assert main(f"license new new.dat {options}".split()) == 0
    assert Path("key.pem").read_bytes() == key
    old("license lint new.dat --key key.pem")


@pytest.fixture(params=RELEASES[1:])
def borrower(request):
    """The files of a release that can borrow."""
    return STORED_FIXTURES_DIR / request.param


@pytest.fixture
def seat_file(borrower, tmp_path, monkeypatch):
    """The borrowed seat of a release, on its owner's computer, an hour after it was borrowed."""
    content = (borrower / "borrowed.json").read_bytes()
    members = json.loads(content)
    be_borrower(monkeypatch)
    set_clock(monkeypatch, members["used_at"] + 3600)
    path = tmp_path / "palclient" / "borrowed" / f"{members['id']}.json"
    path.parent.mkdir(parents=True)
    path.write_bytes(content)
    return path


@pytest.fixture
def away(borrower):
    """A client that checks signatures, and whose server refuses connections."""
    key = json.loads((borrower / "facts.json").read_text())["publisher_key"]
    with closed_port() as unused:
        servers = f"{unused}@127.0.0.1"
        with palclient.Client(servers, publisher_keys=[key], timeout=0) as client:
            yield client


def test_a_borrowed_seat_is_used(seat_file, away):
    """With its signature checked."""
    assert [(each.path, each.problem) for each in away.borrowed()] == [(str(seat_file), "")]
    with away.checkout("F", count=2) as lease:
        assert lease.is_borrowed is True
        assert lease.valid is True
        assert lease.grant.seq == 1


def test_a_newer_borrowed_seat_is_refused_and_untouched(seat_file, away):
    """It may have other members, and is not removed as an expired one."""
    newer = json.dumps({"format": "palclient borrowed seat 99", "until": 0, "more": 1})
    seat_file.write_text(newer)
    assert [each.problem for each in away.borrowed()] == ["another version of palclient wrote it"]
    with pytest.raises(palclient.NoServerReachable, match="another version of palclient"):
        away.checkout("F")
    assert seat_file.read_text() == newer
