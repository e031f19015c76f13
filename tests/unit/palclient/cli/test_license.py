"""``palclient license``: lint, show and new, signatures, and the example in the docs."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from argparse import ArgumentTypeError
from datetime import date
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from palclient import cli
from palclient.cli.license.arguments import parse_day, parse_expiry
from palclient.errors import ConfigError
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import (
    SignatureStatus,
    SigningKey,
    check_signature,
    new_key,
    read_key,
    require_cryptography,
    write_key,
)
from palclient.licenses.file.text_signing import sign_license
from tests.support.doc_pages import REFERENCE_DIR, read_doc_examples

NEW = [
    "--servers",
    "27000@lic1,27000@lic2,27000@lic3",
    "--hostids",
    "0A0027000001,0A0027000002,0A0027000003",
    "--feature",
    "RISK_IND80=5",
    "--expires",
    "2030-12-31",
    "--version",
    "8.0",
    "--primary-is-master",
]


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty working directory."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


def run(capsys: pytest.CaptureFixture[str], *words: str) -> tuple[int, str, str]:
    """Run a command; return its exit code, stdout and stderr."""
    code = cli.main(["license", *words])
    said = capsys.readouterr()
    return code, said.out, said.err


@pytest.mark.parametrize(
    "words",
    [
        ["lint", ""],
        ["lint", "--options", ""],
        ["lint", "x", "--ini", ""],
        ["show", ""],
        ["new", "", *NEW],
    ],
)
def test_an_empty_file_name_is_wrong_usage(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """Api, exit codes: a script's unset variable must not pass as a file without problems."""
    with pytest.raises(SystemExit) as ended:
        run(capsys, *words)
    assert ended.value.code == 2
    assert "file name is empty" in capsys.readouterr().err


@pytest.fixture
def license_dat(folder: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    """A signed license for a triad, and its key pair beside it."""
    code, said, _ = run(capsys, "new", "license.dat", *NEW, "--key", "key.pem")
    assert code == 0
    assert "license.dat written, signed by " in said
    return folder / "license.dat"


# ---------------------------------------------------------------------------------------------- new


def test_a_new_license_has_no_problems_and_a_valid_signature(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Writes such a file for three host IDs and signs it."""
    license_file = read_license_file(license_dat)
    assert license_file.problems == ()
    assert license_file.is_triad is True
    assert license_file.primary_is_master is True
    assert [(f.name, f.version, f.count, f.expiry) for f in license_file.features] == [
        ("RISK_IND80", "8.0", 5, date(2030, 12, 31))
    ]
    assert (
        check_signature(license_file, license_file.features[0], by=read_key("key.pem").public)
        == SignatureStatus.VALID
    )
    assert run(capsys, "lint", "license.dat", "--key", "key.pem", "--on", "2030-01-01") == (
        0,
        "no errors, no warnings.\n",
        "",
    )


def test_the_key_pair_is_private_and_reused(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A key pair file is made and read with --key."""
    assert os.name == "nt" or Path("key.pem").stat().st_mode & 0o777 == 0o600
    assert run(capsys, "new", "other.dat", *NEW, "--key", "key.pem")[0] == 0
    assert Path("other.dat").read_text() == license_dat.read_text()  # Ed25519 is deterministic
    assert run(capsys, "new", "third.dat", *NEW)[0] == 0
    assert Path("third.dat").read_text() != license_dat.read_text()


def test_an_existing_file_is_not_overwritten(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """It may be the only copy of a license."""
    before = license_dat.read_bytes()
    code, _, said = run(capsys, "new", "license.dat", *NEW)
    assert code == 2
    assert license_dat.read_bytes() == before
    assert said.startswith("license.dat: cannot write the license: ")


@pytest.mark.parametrize(
    "changed, said",
    [
        (
            ["--servers", "27000@lic1;27000@lic2"],
            "--servers, column 11: two servers are separated by a semicolon.",
        ),
        (["--servers", "27000@lic1"], "--servers lists 1 servers, but --hostids has 3 host IDs."),
        (["--hostids", "1,,3"], "--servers lists 3 servers, but --hostids has 2 host IDs."),
        (["--hostids", "1,2,x:y"], "Invalid host ID 'x:y'"),
        (["--feature", "A"], "FEATURE line without count."),
        (["--feature", "A=many"], "Invalid count many."),
        (["--heartbeat-interval", "121"], "HEARTBEAT_INTERVAL must be at most 120, got 121."),
        (["--vendor", "a b"], "Invalid version"),
    ],
)
def test_a_license_with_errors_is_not_written(
    changed: list[str], said: str, folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """T10, T12: and no key is created."""
    code, _, talk = run(capsys, "new", "license.dat", *NEW, *changed, "--key", "key.pem")
    assert code == 2
    assert said in talk
    assert not list(folder.iterdir())


def test_dates_may_be_in_iso_or_license_form() -> None:
    """ISO 8601, and that of license files."""
    assert (
        parse_day("2030-12-31")
        == parse_day("31-dec-2030")
        == parse_day("31-DEC-2030")
        == date(2030, 12, 31)
    )
    assert parse_expiry("permanent") is None
    for text in ("", "x", "31-dec-", "31-foo-2030", "2030-02-31", "31/12/2030"):
        with pytest.raises(ArgumentTypeError, match="must be a date such as 2030-12-31, got "):
            parse_day(text)


WITHOUT_EXTRA = """
import sys
sys.modules["cryptography"] = None
from palclient.cli import main
sys.exit(main(sys.argv[1:]))
"""


def run_without_extra(*words: str) -> subprocess.CompletedProcess[str]:
    """Run a command as if the extra ``signing`` were not installed."""
    return subprocess.run(
        [sys.executable, "-c", WITHOUT_EXTRA, "license", *words],
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
        env={**os.environ, "PYTHONPATH": ROOT},
    )


ROOT = str(Path(__file__).parents[4])


def test_without_the_extra_the_message_names_it(license_dat: Path) -> None:
    """R9: lint needs the standard library only."""
    done = run_without_extra("new", "other.dat", *NEW)
    assert done.returncode == 2
    assert "pip install cryptography" in done.stderr
    assert not Path("other.dat").exists()
    done = run_without_extra("lint", str(license_dat), "--on", "2030-01-01")
    assert done.returncode == 0
    assert done.stdout == "no errors, no warnings.\n"
    assert done.stderr == "Signatures were not checked. Run: pip install cryptography\n"
    assert run_without_extra("lint", str(license_dat), "--key", "key.pem").returncode == 2


def test_a_package_that_is_too_old_is_no_internal_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as that of a Linux distribution, when no installer has checked the versions."""
    monkeypatch.delattr(Ed25519PublicKey, "public_bytes_raw")
    with pytest.raises(ConfigError, match=r"cryptography.* too old"):
        require_cryptography()


# --------------------------------------------------------------------------------------------- lint


def test_an_altered_line_is_an_error(license_dat: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """T12: its signature does not fit."""
    text = license_dat.read_text()
    for old, new in [
        (" 5 ", " 50 "),
        ("0A0027000002", "0A0027000009"),
        ("SIGN=ed25519:", "SIGN=ed25519:0"),
    ]:
        license_dat.write_text(text.replace(old, new))
        code, said, _ = run(capsys, "lint", "license.dat", "--on", "2030-01-01")
        assert code == 1
        assert said.startswith(
            "license.dat, line 5, column 1: error: The signature of RISK_IND80 does not match: "
        )
        assert said.endswith("1 error, no warnings.\n")


@pytest.mark.parametrize(
    "sign, said",
    [
        ("SIGN=0123456789AB", "has a vendor-specific signature that only the vendor can verify."),
        ("", "RISK_IND80 has no signature."),
        (None, "RISK_IND80 is signed by another key."),
    ],
)
def test_with_a_key_each_line_must_have_its_signature(
    sign: str | None, said: str, license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """docs/reference/license-file.md, SIGN."""
    if sign is None:
        write_key("other.pem", new_key())
    else:
        license_dat.write_text(re.sub("SIGN=.*", sign, license_dat.read_text()))
        assert run(capsys, "lint", "license.dat", "--on", "2030-01-01")[0] == 0
    code, out, _ = run(
        capsys,
        "lint",
        "license.dat",
        "--on",
        "2030-01-01",
        "--key",
        "other.pem" if sign is None else "key.pem",
    )
    assert code == 1
    assert said in out


@pytest.mark.parametrize(
    "content", [b"", b"x", b"-----BEGIN PRIVATE KEY-----\nMC4\n-----END PRIVATE KEY-----\n"]
)
def test_a_file_without_a_key_is_refused(content: bytes, license_dat: Path) -> None:
    """Only the documented errors."""
    license_dat.with_name("bad.pem").write_bytes(content)
    with pytest.raises(ConfigError, match=r"bad\.pem: not a private key"):
        read_key("bad.pem")
    with pytest.raises(ConfigError, match=r"nope\.pem: the key cannot be read"):
        read_key("nope.pem")
    with pytest.raises(ConfigError, match=r"bad\.pem: the key cannot be written"):
        write_key("bad.pem", new_key())


def test_a_key_of_another_kind_is_refused(folder: Path) -> None:
    """Only Ed25519."""
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    (folder / "x.pem").write_bytes(
        X25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    with pytest.raises(ConfigError, match="not an Ed25519 key"):
        read_key("x.pem")


def test_an_ini_must_list_the_same_servers(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """In the same order."""
    ini = license_dat.with_name("palclient.ini")
    ini.write_text("[License]\nSERVERNAME=27000@lic1,27000@lic2,27000@lic3\n")
    assert (
        run(capsys, "lint", "license.dat", "--on", "2030-01-01", "--ini", "palclient.ini")[0] == 0
    )
    ini.write_text("[License]\nSERVERNAME=27000@lic2,27000@lic1,27000@lic3\n")
    code, said, _ = run(
        capsys, "lint", "license.dat", "--on", "2030-01-01", "--ini", "palclient.ini"
    )
    assert code == 1
    assert (
        "license.dat, line 1, column 1: error: SERVERNAME lists the servers in a different"
        " order." in said
    )
    assert "(palclient.ini, line 2). Write: SERVERNAME=27000@lic1,27000@lic2,27000@lic3" in said


def test_an_options_file_is_checked_alone_and_against_the_license(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """lint --options FILE."""
    license_dat.with_name("palisade.opt").write_text(
        "RESERVE 6 RISK_IND80 USER ann\nMAX 1 RISK_IND80 ann\n"
    )
    code, said, _ = run(capsys, "lint", "--options", "palisade.opt")
    assert code == 1
    assert said.count("error: ") == 1
    assert said.count("warning: ") == 0
    code, said, _ = run(
        capsys, "lint", "license.dat", "--options", "palisade.opt", "--on", "2030-01-01"
    )
    assert code == 1
    assert said.count("error: ") == 1
    assert said.count("warning: ") == 1
    assert said.startswith(
        "palisade.opt, line 1, column 1: warning: 6 seats of RISK_IND80 are reserved, but"
        " only 5 exist."
    )


@pytest.mark.parametrize("start", ["", "# MAX of all\n\n  "])
def test_an_options_file_in_the_place_of_the_license_file_is_checked_as_one(
    start: str, license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """One error, not "Unknown keyword" for each line.  --ini needs a license file."""
    options = license_dat.with_name("palisade.opt")
    options.write_text(f"{start}max one F USER ann\nRESERVE 1 F USER ann\n", encoding="utf-8")
    code, said, _ = run(capsys, "lint", "palisade.opt")
    assert code == 1
    assert said.count("error: ") == 1
    assert said.count("warning: ") == 0
    assert "COUNT must be a whole number, got one." in said
    license_dat.with_name("palclient.ini").write_text("[palclient]\nSERVERNAME=27000@lic1\n")
    said = run(capsys, "lint", "palisade.opt", "--ini", "palclient.ini")[1]
    assert "The file has no servers and no licenses." in said


def test_expiry_is_checked_for_a_given_day(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Expired feature."""
    assert license_dat.exists()
    code, said, _ = run(capsys, "lint", "license.dat", "--on", "31-jan-2031")
    assert code == 0
    assert said.startswith(
        "license.dat, line 5, column 1: warning: RISK_IND80 expired on 2030-12-31."
    )
    license_dat.write_text(license_dat.read_text().replace("31-dec-2030", "31-dec-1999"))
    assert "RISK_IND80 expired on 1999-12-31." in run(capsys, "lint", "license.dat")[1]


def test_lint_prints_json(license_dat: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """api.md: --json everywhere."""
    license_dat.write_text("SERVER a ANY\nSERVER b ANY\n")
    code, said, _ = run(capsys, "lint", "license.dat", "--json")
    found = json.loads(said)
    assert code == 1
    assert found["errors"] == 2
    assert found["warnings"] == 0
    assert found["problems"][0].keys() == {
        "path",
        "line",
        "column",
        "severity",
        "message",
        "advice",
    }
    assert {(one["path"], one["line"]) for one in found["problems"]} == {("license.dat", 2)}


def test_lint_sorts_problems_by_line_and_column(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Those of the syntax together with those of expiry."""
    (folder / "one.dat").write_text(
        "SERVER h ANY 1\nVENDOR v\nFEATURE f v 1.0 1-jan-2020 1 odd SIGN=1\n"
    )
    cli.main(["license", "lint", "one.dat", "--json"])
    assert [problem["column"] for problem in json.loads(capsys.readouterr().out)["problems"]] == [
        1,
        30,
    ]


def test_lint_refuses_wrong_usage_and_unreadable_files(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Api, exit codes: 2 for both."""
    assert not list(folder.iterdir())
    assert run(capsys, "lint", "nope")[0] == 2
    for words, message in (
        ([], "one of FILE or --options is required"),
        (["--options", "x", "--ini", "y"], "--ini, --key and --publisher-key require FILE"),
        (["x", "--on", "tomorrow"], "--on: must be a date such as 2030-12-31, got 'tomorrow'"),
    ):
        with pytest.raises(SystemExit) as ended:
            run(capsys, "lint", *words)
        assert ended.value.code == 2
        assert capsys.readouterr().err.endswith(f"{message}\n")


# --------------------------------------------------------------------------------------------- show


SHOWN = """primary    lic1                         0A0027000001         port 27000
secondary  lic2                         0A0027000002         port first free of 27000 to 27009
tertiary   lic3                         0A0027000003         port 27000
the primary remains a standby when it recovers; a server is considered down after 39 s of silence
vendor     palisade                     options p.opt, port 27010
feature    A                            version 8.0, seats 1, expires 2930-12-31, host ID none
increment  B                            version 8.0, seats uncounted, expires permanent, host ID ANY
package    A                            X Y
"""
FILE = """SERVER lic1 0A0027000001 27000 HEARTBEAT_INTERVAL=10
SERVER lic2 0A0027000002
SERVER lic3 0A0027000003 27000
VENDOR palisade OPTIONS=p.opt PORT=27010
FEATURE A palisade 8.0 31-dec-2930 1 SIGN=123456789012
INCREMENT B palisade 8.0 permanent uncounted HOSTID=ANY SIGN=123456789012
PACKAGE A palisade COMPONENTS="X Y:1.0" SIGN=123456789012
"""


def test_show_gives_the_silence_that_palserver_applies_without_an_interval(folder, capsys):
    (folder / "l.dat").write_text(FILE.replace(" HEARTBEAT_INTERVAL=10", ""))
    said = run(capsys, "show", "l.dat")[1]
    assert "a server is considered down after 3 s of silence (with FLEXnet, after 79 s)\n" in said


def test_control_characters_of_a_license_are_escaped(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """They could move the cursor of a terminal."""
    (folder / "l.dat").write_text(
        FILE.replace("lic1", "lic\x1b[2J")
        .replace(" A ", " A\x1b[2J ")
        .replace("permanent", "perm\x1b")
    )
    for part in ("show", "lint"):
        _, said, talk = run(capsys, part, "l.dat")
        assert "\x1b" not in said + talk


def test_show_says_which_lines_license_nothing(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Superseded and expired lines."""
    (folder / "l.dat").write_text(
        "INCREMENT F p 1.0 permanent 1 ISSUED=8-may-2025\n"
        "INCREMENT F p 1.0 permanent 2 SUPERSEDE ISSUED=26-may-2025\n"
        "INCREMENT F p 1.0 30-apr-2020 4 ISSUED=26-may-2025\n"
    )
    _, said, _ = run(capsys, "show", "l.dat")
    assert [line.partition("expires ")[2] for line in said.splitlines()] == [
        "permanent (superseded by line 2), host ID none",
        "permanent, host ID none",
        "2020-04-30 (expired), host ID none",
    ]


def test_show_prints_every_line_of_a_license(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Show."""
    (folder / "l.dat").write_text(FILE)
    assert run(capsys, "show", "l.dat") == (
        0,
        SHOWN,
        "no errors, 1 warning: palclient license lint l.dat\n",
    )
    code, said, _ = run(capsys, "show", "l.dat", "--json")
    found = json.loads(said)
    assert code == 0
    assert [one["host"] for one in found["servers"]] == ["lic1", "lic2", "lic3"]
    assert [(one["name"], one["count"], one["expiry"]) for one in found["features"]] == [
        ("A", 1, "2930-12-31"),
        ("B", None, None),
    ]
    assert found["heartbeat_interval_s"] == 10


# --------------------------------------------------------------------------------------------- docs


def test_the_reference_page_has_every_option(capsys: pytest.CaptureFixture[str]) -> None:
    """docs/reference/cli.md: and no option that does not exist."""
    section = (
        (REFERENCE_DIR / "cli.md")
        .read_text("utf-8")
        .partition("\n## palclient license\n")[2]
        .partition("\n## ")[0]
    )
    offered = set()
    for part in ("lint", "show", "new"):
        with pytest.raises(SystemExit):
            run(capsys, part, "--help")
        offered |= set(re.findall(r"--[a-z-]+", capsys.readouterr().out)) - {"--help"}
    assert set(re.findall(r"`(--[a-z-]+)", section)) == offered


def test_lint_needs_the_standard_library_only(license_dat: Path) -> None:
    """R9: the machines of a fleet have nothing else."""
    program = (
        "import sys; sys.path.insert(0, sys.argv.pop(1)); from palclient.cli import main;"
        " sys.exit(main(sys.argv[1:]))"
    )
    command = [
        sys.executable,
        "-I",
        "-S",
        "-c",
        program,
        ROOT,
        "license",
        "lint",
        str(license_dat),
        "--on",
        "2030-01-01",
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    assert done.returncode == 0
    assert done.stdout == "no errors, no warnings.\n"


def test_the_example_in_the_docs_is_what_new_writes() -> None:
    """docs/reference/license-file.md.

    Its private key is the bytes 0 to 31, for this page only.
    """
    private = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
    key = SigningKey(private=private, public=private.public_key().public_bytes_raw())
    specimen = read_doc_examples("license-file.md", "license")[0]
    plain = specimen.partition(" \\\n")[0] + "\n"
    assert sign_license(plain, key) == specimen
