"""``redirect --registry``, and the settings that outrank a file, with a stand-in registry."""

import json
import os
from pathlib import Path

import pytest

from palclient.cli import main
from palclient.platforms import registry as system
from palclient.redirect.registry_edit import plan_value_change
from palclient.redirect.request import ServerNameEditOptions
from tests.support.releases import RELEASES, home_environment, release_source
from tests.support.stubs.registry import (
    ANN_SID,
    BOB_SID,
    FakeRegistry,
)

NAME, NEW, TRIAD = "ACME_LICENSE_FILE", "1@n1,1@n2,1@n3", "1@a,1@b,1@c"
FLEX = r"SOFTWARE\FLEXlm License Manager"
KEYS = (
    rf"HKLM\{FLEX}",
    r"HKLM\SOFTWARE\WOW6432Node\FLEXlm License Manager",
    r"HKLM\SYSTEM\CurrentControlSet\Control\Session Manager\Environment",
    rf"HKCU\{FLEX}",
    r"HKCU\Environment",
)
INI = b"[License]\r\nSERVERNAME=1@old\r\n"


@pytest.fixture(autouse=True)
def registry(tmp_path, monkeypatch):
    """A machine without settings, with the file a.ini in the working folder."""
    monkeypatch.chdir(tmp_path)
    for name in [each for each in os.environ if each.endswith("_LICENSE_FILE")]:
        monkeypatch.delenv(name)
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    Path("a.ini").write_bytes(INI)
    stand_in = FakeRegistry()
    monkeypatch.setattr(system, "get_registry", lambda: stand_in)
    return stand_in


def redirect(*more, to=NEW):
    """Redirect the vendor acme, and return the exit code."""
    edit = [] if "--port" in more else ["--to", to]
    return main(["redirect", "--registry", "acme", *edit, "--journal", "j.jsonl", *more])


def undo(*more):
    """Undo what `redirect` did."""
    return main(["redirect", "--undo", "j.jsonl", *more])


@pytest.mark.parametrize(
    "old,options,new",
    [
        ("1@a", "", NEW),
        ("@a", "", NEW),
        ('"1@a"', "", NEW),
        ("1@[2001:db8::7]", "", NEW),
        ("%PORT%@%HOST%", "", NEW),
        (";1@a;", "", f";{NEW};"),
        ("1@a;1@b;1@c", "", NEW),
        (f"1@a;{NEW}", "", NEW),
        (rf"C:\a,b\x.lic; {TRIAD} ;%LIC%;1@d;\\s\1@d", "", rf"C:\a,b\x.lic; {NEW} ;%LIC%;\\s\1@d"),
        ("me@corp.lic;lic1;1@a;C:\\ü\ud800", "", f"me@corp.lic;lic1;{NEW};C:\\ü\ud800"),
        ("1@test;1@A, 1@b, 1@c", f"--from {TRIAD}", f"1@test;{NEW}"),
        ("1@test;1@a;x.lic;1@b", "--from 1@a;1@b", f"1@test;{NEW};x.lic"),
        (r"C:\x.lic;@a;@b", r"--from C:\x.lic;@a;@b", rf"C:\x.lic;{NEW}"),
        (f"1@test;{TRIAD};2@b.corp", "--from-host b", f"1@test;{NEW}"),
        (rf"@a;C:\1@x;{TRIAD}", "--port 7", r"7@a;C:\1@x;7@a,7@b,7@c"),
        ("1@test;1@a", "--port 7 --from 1@a", "1@test;7@a"),
    ],
)
def test_only_the_servers_of_a_list_are_replaced(registry, old, options, new):
    """A second run finds nothing to do, and the first can be undone."""
    registry[KEYS[0]][NAME] = old
    assert redirect("--check", *options.split()) == 3
    assert registry[KEYS[0]][NAME] == old
    assert redirect(*options.split()) == 0
    assert registry[KEYS[0]][NAME] == new
    assert redirect("--check", *options.split()) == 0
    assert undo() == 0
    assert registry[KEYS[0]][NAME] == old


@pytest.mark.parametrize(
    "old,options,code,words",
    [
        (r"C:\flexlm\license.dat", "", 4, "names no server"),
        ("", "", 4, "names no server"),
        ("1@test", "--from 1@a", 0, "--from and --from-host do not name"),
        ("@a", "--from @a;@b --check", 9, "--from and --from-host do not name"),
        (r"1@a,C:\x.lic", "", 1, "missing a semicolon"),
        (["1@a"], "", 1, "neither REG_SZ nor"),
        (7, "", 1, "neither REG_SZ nor"),
    ],
)
def test_other_values_stay_and_are_named(registry, capsys, *, old, options, code, words):
    """Nothing is guessed."""
    registry[KEYS[0]][NAME] = old
    assert redirect(*options.split()) == code
    assert registry[KEYS[0]][NAME] == old
    assert words in capsys.readouterr().err


def test_all_keys_and_a_file_are_changed_with_one_journal(registry, capsys):
    """Other vendors and users keep their values."""
    before = {"Acme_License_File": "1@a", "OTHER_LICENSE_FILE": "1@a"}
    for key in (*KEYS, rf"HKU\{BOB_SID}\{FLEX}"):
        registry[key].update(before)
    assert redirect("a.ini") == 0
    said = capsys.readouterr()
    assert "1 file and 5 registry values: 6 changed" in said.out
    assert "warning" not in said.err
    assert [registry[key] for key in KEYS] == [before | {"Acme_License_File": NEW}] * 5
    assert registry[rf"HKU\{BOB_SID}\{FLEX}"] == before
    assert registry.broadcast_count == 1
    assert undo() == 0
    assert [registry[key] for key in KEYS] == [before] * 5
    assert Path("a.ini").read_bytes() == INI
    assert registry.broadcast_count == 2


def test_no_value_is_created(registry, capsys):
    """The exit code is that of a machine without the application."""
    assert redirect() == 4
    assert f"{NAME} was not found in the registry" in capsys.readouterr().err
    assert not any(registry.keys.values())


def test_a_dry_run_shows_the_values(registry, capsys):
    """Also as JSON."""
    registry[KEYS[3]][NAME] = "x.lic;1@a"
    assert redirect("--dry-run") == 0
    diff = capsys.readouterr().out
    assert diff.endswith(f"+++ {KEYS[3]}\\{NAME}\n@@ -1,1 +1,1 @@\n-x.lic;1@a\n+x.lic;{NEW}\n")
    assert redirect("--dry-run", "--json") == 0
    document = json.loads(capsys.readouterr().out)
    assert document["would_change"] == 1
    assert document["diff"] == diff
    assert document["files"][0]["path"] == rf"{KEYS[3]}\{NAME}"
    assert registry[KEYS[3]][NAME] == "x.lic;1@a"
    assert Path("j.jsonl").exists() is False


def test_each_user_gets_the_own_value_back_whoever_undoes(registry):
    """HKCU is another key for each."""
    for user in (ANN_SID, BOB_SID):
        registry[rf"HKU\{user}\{FLEX}"][NAME] = f"1@{user}"
    assert redirect("--every-user") == 0
    assert [registry[rf"HKU\{user}\{FLEX}"][NAME] for user in (ANN_SID, BOB_SID)] == [NEW, NEW]
    registry.user = BOB_SID
    assert undo() == 0
    assert all(registry[rf"HKU\{user}\{FLEX}"][NAME] == f"1@{user}" for user in (ANN_SID, BOB_SID))


def test_undoing_keeps_what_somebody_has_changed(registry):
    """The others are restored to what they were before the first of two runs."""
    for key in KEYS[:3]:
        registry[key][NAME] = "1@a"
    assert redirect() == 0
    assert redirect(to="2@second") == 0
    registry[KEYS[0]][NAME] = "3@own"
    del registry[KEYS[1]][NAME]
    assert undo() == 1
    assert [registry[key].get(NAME) for key in KEYS[:3]] == ["3@own", None, "1@a"]


def test_a_value_that_changes_during_the_run_is_kept(registry, monkeypatch):
    """FLEXnet programs write it after a checkout."""
    registry[KEYS[0]][NAME] = "1@a"
    monkeypatch.setattr(
        "palclient.cli.redirect._verify_servers",
        lambda *_: registry[KEYS[0]].update({NAME: "1@a;1@b"}),
    )
    assert redirect("--verify") == 1
    assert registry[KEYS[0]][NAME] == "1@a;1@b"


def test_a_killed_run_is_reported_and_undone(registry, capsys):
    """Its journal has no outcomes."""
    for key in KEYS[:2]:
        registry[key][NAME] = "1@a"
    assert redirect() == 0
    journal = Path("j.jsonl")
    journal.write_bytes(b"".join(journal.read_bytes().splitlines(keepends=True)[:3]))
    registry[KEYS[1]][NAME] = "1@a"
    assert undo() == 0
    assert "was interrupted: 1 of 2" in capsys.readouterr().err
    assert [registry[key][NAME] for key in KEYS[:2]] == ["1@a", "1@a"]


def test_a_denied_key_fails_and_is_retried_from_the_report(registry, capsys):
    """Its row is not taken for a file."""
    registry[KEYS[0]][NAME] = registry[KEYS[3]][NAME] = "1@a"
    registry.read_only_prefix = "HKLM"
    assert redirect("--report", "r.csv") == 1
    assert "as an administrator" in capsys.readouterr().err
    assert registry[KEYS[0]][NAME] == "1@a"
    assert registry[KEYS[3]][NAME] == NEW
    registry.read_only_prefix = "-"
    assert main(["redirect", "--to", NEW, "--only-failed", "r.csv"]) == 2
    assert redirect("--only-failed", "r.csv") == 0
    assert registry[KEYS[0]][NAME] == NEW


def test_a_journal_reaches_no_other_value(registry):
    """It is refused as a whole."""
    registry[KEYS[2]].update({NAME: "1@a", "PATH": NEW})
    assert redirect() == 0
    Path("j.jsonl").write_text(Path("j.jsonl").read_text().replace(NAME, "PATH"))
    assert undo() == 2
    assert registry[KEYS[2]]["PATH"] == NEW


@pytest.mark.real
@pytest.mark.parametrize("commit", RELEASES[:2])
def test_a_release_refuses_a_journal_with_values(registry, tmp_path, commit):
    """Also if the journal began with files only."""
    registry[KEYS[0]][NAME] = "1@a"
    assert main(["redirect", "a.ini", "--to", NEW, "--journal", "j.jsonl"]) == redirect() == 0
    before = [Path(name).read_bytes() for name in ("a.ini", "j.jsonl")]
    with pytest.raises(AssertionError, match=r"line [45]: this is (no|not a) journal"):
        release_source(commit).run("command", "redirect", "--undo", "j.jsonl", cwd=tmp_path)
    assert [Path(name).read_bytes() for name in ("a.ini", "j.jsonl")] == before


@pytest.mark.parametrize(
    "options,words",
    [
        (r"--to 1@n --registry a\b", "must name a vendor daemon"),
        ("--to 1@n --registry=", "must name a vendor daemon"),
        ("--to 1@n --registry lm", "other vendors"),
        ("--to 1@n --registry acme --add License", "never creates values"),
        ("--to 1@n --every-user a.ini", "needs --registry"),
        ("--to 1@n --make-reg x.reg", "needs --registry"),
        ("--to 1@n --make-reg x.reg --registry acme --from 1@a", "cannot be combined"),
        ("--to 1@n --make-reg a.ini --registry acme", "cannot create"),
        ("--undo j.jsonl --registry acme", "cannot be combined"),
    ],
)
def test_wrong_usage(capsys, options, words):
    """Nothing is written."""
    assert main(["redirect", *options.split()]) == 2
    assert words in capsys.readouterr().err
    assert {path.name: path.read_bytes() for path in Path().iterdir()} == {"a.ini": INI}


def test_other_systems_only_make_a_reg_file(monkeypatch, capsys):
    """FLEXnet would take a host without ``@`` for a file."""
    monkeypatch.setattr(system, "get_registry", lambda: None)
    assert redirect() == 2
    assert "--make-reg" in capsys.readouterr().err
    assert main(["redirect", "--registry", NAME, "--to", "lic1", "--make-reg", "x.reg"]) == 0
    text = Path("x.reg").read_bytes().decode("utf-16-le")
    assert text.startswith("\ufeffWindows Registry Editor Version 5.00\r\n\r\n[HKEY_LOCAL_MACHINE")
    assert text.count(f']\r\n"{NAME}"="@lic1"\r\n') == len(KEYS)


def test_the_abbreviations_of_a_release_are_kept():
    """They also begin ``--registry`` and ``--make-reg``."""
    assert main(["redirect", "--to", NEW, "--make", "new.ini"]) == 0
    assert main(["redirect", "--to", NEW, "--re", "r.csv", "new.ini"]) == 0
    assert "already right" in Path("r.csv").read_text("utf-8")


@pytest.mark.parametrize("key", KEYS)
def test_a_plain_redirect_warns_and_config_tells(registry, capsys, key):
    """Until the value names the new servers."""
    registry[key][NAME] = "1@old"
    assert main(["redirect", "a.ini", "--to", NEW, "--json"]) == 0
    said = capsys.readouterr()
    assert rf"warning: {key}\{NAME} is 1@old" in said.err
    assert "--registry ACME" in said.err
    assert main(["config", "--ini", "a.ini", "--json"]) == 0
    expected = [{"name": rf"{key}\{NAME}", "value": "1@old", "place": "registry"}]
    assert json.loads(capsys.readouterr().out)["outranking"] == expected
    assert json.loads(said.out)["outranking"] == expected
    registry[key][NAME] = rf"C:\x.lic;{NEW}"
    assert main(["redirect", "a.ini", "--to", NEW]) == 0
    assert "warning" not in capsys.readouterr().err


@pytest.mark.parametrize(
    "name,value,warns",
    [
        ("LM_LICENSE_FILE", "1@old", True),
        ("LM_LICENSE_FILE", "", False),
        ("PALCLIENT_SERVERNAME", "1@old", True),
        ("PALCLIENT_SERVERNAME", NEW.upper(), False),
        ("PALCLIENT_INI", "b.ini", True),
        ("PALCLIENT_INI", "a.ini", False),
    ],
)
@pytest.mark.parametrize("trial", [[], ["--dry-run"]])
def test_variables_that_outrank_the_file(monkeypatch, capsys, *, name, value, warns, trial):
    """On any system."""
    Path("b.ini").write_bytes(INI)
    monkeypatch.setenv(name, value)
    assert main(["redirect", "a.ini", "--to", NEW, *trial]) == 0
    assert (f"warning: {name} is {value}" in capsys.readouterr().err) is warns


@pytest.mark.parametrize(
    "filters", [{}, {"from_hosts": ("*",)}, {"old_values": frozenset({"1@a;1@test"})}]
)
def test_new_filter_applies_to_registry_values(filters):
    class ExcludeTestServer(ServerNameEditOptions):
        def matches(self, value, **context):
            return value != "1@test" and super().matches(value, **context)

    change = plan_value_change(NAME, NAME, "1@a;1@test", ExcludeTestServer(port=7, **filters))
    assert change.new == "7@a;1@test"


def test_ini_name_does_not_filter_registry_values(registry, capsys):
    registry[KEYS[0]][NAME] = TRIAD
    assert redirect("--ini-name", "Cam.ini", "--from-host", "b", to="1@new") == 0
    assert registry.read(KEYS[0])[NAME] == "1@new"
    assert f'--registry {NAME} --from "{TRIAD}" --to "1@a,1@new,1@c"' in capsys.readouterr().out
