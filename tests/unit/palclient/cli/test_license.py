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

TRIAD_LICENSE_OPTIONS = [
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
def working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Change to an empty temporary directory, and return it."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


def run_license(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, str, str]:
    """Run ``palclient license``, and return (exit code, stdout, stderr)."""
    exit_code = cli.main(["license", *arguments])
    captured = capsys.readouterr()
    return exit_code, captured.out, captured.err


@pytest.mark.parametrize(
    "arguments",
    [
        ["lint", ""],
        ["lint", "--options", ""],
        ["lint", "x", "--ini", ""],
        ["show", ""],
        ["new", "", *TRIAD_LICENSE_OPTIONS],
    ],
)
def test_empty_file_name_is_usage_error(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """An unset shell variable must not pass as a file without problems."""
    with pytest.raises(SystemExit) as exc_info:
        run_license(capsys, *arguments)
    assert exc_info.value.code == 2  # ExitCode.USAGE
    assert "file name is empty" in capsys.readouterr().err


@pytest.fixture
def license_dat(working_directory: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    """Create a triad's license.dat, signed with key.pem: 5 seats of RISK_IND80 until 2030-12-31."""
    exit_code, out, _ = run_license(
        capsys, "new", "license.dat", *TRIAD_LICENSE_OPTIONS, "--key", "key.pem"
    )
    assert exit_code == 0
    assert "license.dat written, signed by " in out
    return working_directory / "license.dat"


# ---------------------------------------------------------------------------------------------- new


def test_new_license_is_signed_and_passes_lint(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The fixture has created the file with ``palclient license new --key key.pem``."""
    license_file = read_license_file(license_dat)
    assert license_file.problems == ()
    assert license_file.is_triad is True
    assert license_file.primary_is_master is True
    assert [
        (line.name, line.version, line.count, line.expiry) for line in license_file.features
    ] == [("RISK_IND80", "8.0", 5, date(2030, 12, 31))]
    assert (
        check_signature(license_file, license_file.features[0], by=read_key("key.pem").public)
        == SignatureStatus.VALID
    )

    exit_code, out, err = run_license(
        capsys, "lint", "license.dat", "--key", "key.pem", "--on", "2030-01-01"
    )
    assert exit_code == 0
    assert out == "no errors, no warnings.\n"
    assert err == ""


def test_new_creates_private_key_file_and_reuses_it(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The fixture has created license.dat and key.pem with the same options."""
    assert os.name == "nt" or Path("key.pem").stat().st_mode & 0o777 == 0o600
    assert (
        run_license(capsys, "new", "other.dat", *TRIAD_LICENSE_OPTIONS, "--key", "key.pem")[0] == 0
    )
    assert Path("other.dat").read_text() == license_dat.read_text()  # Ed25519 is deterministic

    # Without --key, another key is generated.
    assert run_license(capsys, "new", "third.dat", *TRIAD_LICENSE_OPTIONS)[0] == 0
    assert Path("third.dat").read_text() != license_dat.read_text()


def test_new_does_not_overwrite_existing_file(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """It may be the only copy of a license."""
    before = license_dat.read_bytes()
    exit_code, _, err = run_license(capsys, "new", "license.dat", *TRIAD_LICENSE_OPTIONS)
    assert exit_code == 2  # ExitCode.USAGE
    assert license_dat.read_bytes() == before
    assert err.startswith("license.dat: cannot write the license: ")


@pytest.mark.parametrize(
    "invalid_option, message",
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
def test_new_with_invalid_option_writes_neither_license_nor_key(
    invalid_option: list[str],
    message: str,
    working_directory: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    exit_code, _, err = run_license(
        capsys, "new", "license.dat", *TRIAD_LICENSE_OPTIONS, *invalid_option, "--key", "key.pem"
    )
    assert exit_code == 2  # ExitCode.USAGE
    assert message in err
    assert not list(working_directory.iterdir())


def test_dates_parse_in_iso_and_license_file_format() -> None:
    assert (
        parse_day("2030-12-31")
        == parse_day("31-dec-2030")
        == parse_day("31-DEC-2030")
        == date(2030, 12, 31)
    )
    assert parse_expiry("permanent") is None


def test_invalid_date_is_rejected() -> None:
    for text in ("", "x", "31-dec-", "31-foo-2030", "2030-02-31", "31/12/2030"):
        with pytest.raises(ArgumentTypeError, match="must be a date such as 2030-12-31, got "):
            parse_day(text)


MAIN_WITHOUT_CRYPTOGRAPHY = """
import sys
sys.modules["cryptography"] = None
from palclient.cli import main
sys.exit(main(sys.argv[1:]))
"""


def run_without_cryptography(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run ``palclient license`` in a subprocess that cannot import cryptography."""
    return subprocess.run(
        [sys.executable, "-c", MAIN_WITHOUT_CRYPTOGRAPHY, "license", *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
        env={**os.environ, "PYTHONPATH": ROOT},
    )


ROOT = str(Path(__file__).parents[4])


def test_missing_cryptography_gives_install_hint(license_dat: Path) -> None:
    process = run_without_cryptography("new", "other.dat", *TRIAD_LICENSE_OPTIONS)
    assert process.returncode == 2  # ExitCode.USAGE
    assert "pip install cryptography" in process.stderr
    assert not Path("other.dat").exists()

    # lint still works, unless it is asked to verify signatures.
    process = run_without_cryptography("lint", str(license_dat), "--on", "2030-01-01")
    assert process.returncode == 0
    assert process.stdout == "no errors, no warnings.\n"
    assert process.stderr == "Signatures were not checked. Run: pip install cryptography\n"
    assert run_without_cryptography("lint", str(license_dat), "--key", "key.pem").returncode == 2


def test_outdated_cryptography_raises_config_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """A Linux distribution may ship a version without ``public_bytes_raw``."""
    monkeypatch.delattr(Ed25519PublicKey, "public_bytes_raw")
    with pytest.raises(ConfigError, match=r"cryptography.* too old"):
        require_cryptography()


# --------------------------------------------------------------------------------------------- lint


def test_lint_reports_signature_mismatch_in_edited_license(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = license_dat.read_text()
    # Edit the seat count, a host ID, or the signature itself.
    for old, new in [
        (" 5 ", " 50 "),
        ("0A0027000002", "0A0027000009"),
        ("SIGN=ed25519:", "SIGN=ed25519:0"),
    ]:
        license_dat.write_text(text.replace(old, new))
        exit_code, out, _ = run_license(capsys, "lint", "license.dat", "--on", "2030-01-01")
        assert exit_code == 1
        assert out.startswith(
            "license.dat, line 5, column 1: error: The signature of RISK_IND80 does not match: "
        )
        assert out.endswith("1 error, no warnings.\n")


@pytest.mark.parametrize(
    "sign_field, message",
    [
        ("SIGN=0123456789AB", "has a vendor-specific signature that only the vendor can verify."),
        ("", "RISK_IND80 has no signature."),
        (None, "RISK_IND80 is signed by another key."),
    ],
)
def test_lint_with_key_rejects_line_not_signed_by_that_key(
    sign_field: str | None, message: str, license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    if sign_field is None:
        # Keep the signature, but verify it against another key.
        write_key("other.pem", new_key())
    else:
        license_dat.write_text(re.sub("SIGN=.*", sign_field, license_dat.read_text()))
        # Without --key, a missing or vendor-specific signature is accepted.
        assert run_license(capsys, "lint", "license.dat", "--on", "2030-01-01")[0] == 0

    key_file = "other.pem" if sign_field is None else "key.pem"
    exit_code, out, _ = run_license(
        capsys, "lint", "license.dat", "--on", "2030-01-01", "--key", key_file
    )
    assert exit_code == 1
    assert message in out


@pytest.mark.parametrize(
    "content", [b"", b"x", b"-----BEGIN PRIVATE KEY-----\nMC4\n-----END PRIVATE KEY-----\n"]
)
def test_key_file_errors_raise_config_error_with_file_name(
    content: bytes, license_dat: Path
) -> None:
    license_dat.with_name("bad.pem").write_bytes(content)
    with pytest.raises(ConfigError, match=r"bad\.pem: not a private key"):
        read_key("bad.pem")
    with pytest.raises(ConfigError, match=r"nope\.pem: the key cannot be read"):
        read_key("nope.pem")
    # An existing file is never overwritten.
    with pytest.raises(ConfigError, match=r"bad\.pem: the key cannot be written"):
        write_key("bad.pem", new_key())


def test_non_ed25519_key_is_rejected(working_directory: Path) -> None:
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    (working_directory / "x.pem").write_bytes(
        X25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    with pytest.raises(ConfigError, match="not an Ed25519 key"):
        read_key("x.pem")


def test_lint_requires_ini_to_list_servers_in_license_order(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    ini = license_dat.with_name("palclient.ini")
    ini.write_text("[License]\nSERVERNAME=27000@lic1,27000@lic2,27000@lic3\n")
    assert (
        run_license(capsys, "lint", "license.dat", "--on", "2030-01-01", "--ini", "palclient.ini")[
            0
        ]
        == 0
    )

    ini.write_text("[License]\nSERVERNAME=27000@lic2,27000@lic1,27000@lic3\n")
    exit_code, out, _ = run_license(
        capsys, "lint", "license.dat", "--on", "2030-01-01", "--ini", "palclient.ini"
    )
    assert exit_code == 1
    assert (
        "license.dat, line 1, column 1: error: SERVERNAME lists the servers in a different"
        " order." in out
    )
    assert "(palclient.ini, line 2). Write: SERVERNAME=27000@lic1,27000@lic2,27000@lic3" in out


def test_lint_checks_options_file_alone_and_against_license(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    license_dat.with_name("palisade.opt").write_text(
        "RESERVE 6 RISK_IND80 USER ann\nMAX 1 RISK_IND80 ann\n"
    )

    # The MAX line is malformed.
    exit_code, out, _ = run_license(capsys, "lint", "--options", "palisade.opt")
    assert exit_code == 1
    assert out.count("error: ") == 1
    assert out.count("warning: ") == 0

    # Only the license shows that too many seats are reserved.
    exit_code, out, _ = run_license(
        capsys, "lint", "license.dat", "--options", "palisade.opt", "--on", "2030-01-01"
    )
    assert exit_code == 1
    assert out.count("error: ") == 1
    assert out.count("warning: ") == 1
    assert out.startswith(
        "palisade.opt, line 1, column 1: warning: 6 seats of RISK_IND80 are reserved, but"
        " only 5 exist."
    )


@pytest.mark.parametrize("preamble", ["", "# MAX of all\n\n  "])
def test_lint_detects_options_file_passed_as_license_file(
    preamble: str, license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """It reports the one real error, instead of an unknown keyword on every line."""
    options = license_dat.with_name("palisade.opt")
    options.write_text(f"{preamble}max one F USER ann\nRESERVE 1 F USER ann\n", encoding="utf-8")
    exit_code, out, _ = run_license(capsys, "lint", "palisade.opt")
    assert exit_code == 1
    assert out.count("error: ") == 1
    assert out.count("warning: ") == 0
    assert "COUNT must be a whole number, got one." in out

    # --ini needs a license file, so with it the file is parsed as one.
    license_dat.with_name("palclient.ini").write_text("[palclient]\nSERVERNAME=27000@lic1\n")
    out = run_license(capsys, "lint", "palisade.opt", "--ini", "palclient.ini")[1]
    assert "The file has no servers and no licenses." in out


def test_lint_warns_about_expiry_as_of_given_date_or_today(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert license_dat.exists()
    exit_code, out, _ = run_license(capsys, "lint", "license.dat", "--on", "31-jan-2031")
    assert exit_code == 0
    assert out.startswith(
        "license.dat, line 5, column 1: warning: RISK_IND80 expired on 2030-12-31."
    )

    license_dat.write_text(license_dat.read_text().replace("31-dec-2030", "31-dec-1999"))
    assert "RISK_IND80 expired on 1999-12-31." in run_license(capsys, "lint", "license.dat")[1]


def test_lint_json_has_counts_and_problem_locations(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    license_dat.write_text("SERVER a ANY\nSERVER b ANY\n")
    exit_code, out, _ = run_license(capsys, "lint", "license.dat", "--json")
    document = json.loads(out)
    assert exit_code == 1
    assert document["errors"] == 2
    assert document["warnings"] == 0
    assert document["problems"][0].keys() == {
        "path",
        "line",
        "column",
        "severity",
        "message",
        "advice",
    }
    assert {(problem["path"], problem["line"]) for problem in document["problems"]} == {
        ("license.dat", 2)
    }


def test_lint_sorts_problems_on_same_line_by_column(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (working_directory / "one.dat").write_text(
        "SERVER h ANY 1\nVENDOR v\nFEATURE f v 1.0 1-jan-2020 1 odd SIGN=1\n"
    )
    cli.main(["license", "lint", "one.dat", "--json"])
    # The expiry warning is at column 1, and the syntax problem ("odd") at column 30.
    problems = json.loads(capsys.readouterr().out)["problems"]
    assert [problem["column"] for problem in problems] == [1, 30]


def test_lint_exits_with_2_for_missing_file_or_invalid_arguments(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert not list(working_directory.iterdir())
    assert run_license(capsys, "lint", "nope")[0] == 2  # ExitCode.USAGE
    for arguments, message in (
        ([], "one of FILE or --options is required"),
        (["--options", "x", "--ini", "y"], "--ini, --key and --publisher-key require FILE"),
        (["x", "--on", "tomorrow"], "--on: must be a date such as 2030-12-31, got 'tomorrow'"),
    ):
        with pytest.raises(SystemExit) as exc_info:
            run_license(capsys, "lint", *arguments)
        assert exc_info.value.code == 2  # ExitCode.USAGE
        assert capsys.readouterr().err.endswith(f"{message}\n")


# --------------------------------------------------------------------------------------------- show


SAMPLE_SHOW_OUTPUT = """primary    lic1                         0A0027000001         port 27000
secondary  lic2                         0A0027000002         port first free of 27000 to 27009
tertiary   lic3                         0A0027000003         port 27000
the primary remains a standby when it recovers; a server is considered down after 39 s of silence
vendor     palisade                     options p.opt, port 27010
feature    A                            version 8.0, seats 1, expires 2930-12-31, host ID none
increment  B                            version 8.0, seats uncounted, expires permanent, host ID ANY
package    A                            X Y
"""
SAMPLE_LICENSE = """SERVER lic1 0A0027000001 27000 HEARTBEAT_INTERVAL=10
SERVER lic2 0A0027000002
SERVER lic3 0A0027000003 27000
VENDOR palisade OPTIONS=p.opt PORT=27010
FEATURE A palisade 8.0 31-dec-2930 1 SIGN=123456789012
INCREMENT B palisade 8.0 permanent uncounted HOSTID=ANY SIGN=123456789012
PACKAGE A palisade COMPONENTS="X Y:1.0" SIGN=123456789012
"""


def test_show_prints_default_failover_time_without_heartbeat_interval(working_directory, capsys):
    (working_directory / "l.dat").write_text(SAMPLE_LICENSE.replace(" HEARTBEAT_INTERVAL=10", ""))
    out = run_license(capsys, "show", "l.dat")[1]
    assert "a server is considered down after 3 s of silence (with FLEXnet, after 79 s)\n" in out


def test_show_and_lint_escape_control_characters(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """They could move the terminal's cursor."""
    (working_directory / "l.dat").write_text(
        SAMPLE_LICENSE.replace("lic1", "lic\x1b[2J")
        .replace(" A ", " A\x1b[2J ")
        .replace("permanent", "perm\x1b")
    )
    for subcommand in ("show", "lint"):
        _, out, err = run_license(capsys, subcommand, "l.dat")
        assert "\x1b" not in out + err


def test_show_marks_superseded_and_expired_lines(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (working_directory / "l.dat").write_text(
        "INCREMENT F p 1.0 permanent 1 ISSUED=8-may-2025\n"
        "INCREMENT F p 1.0 permanent 2 SUPERSEDE ISSUED=26-may-2025\n"
        "INCREMENT F p 1.0 30-apr-2020 4 ISSUED=26-may-2025\n"
    )
    _, out, _ = run_license(capsys, "show", "l.dat")
    assert [line.partition("expires ")[2] for line in out.splitlines()] == [
        "permanent (superseded by line 2), host ID none",
        "permanent, host ID none",
        "2020-04-30 (expired), host ID none",
    ]


def test_show_prints_license_and_suggests_lint_for_warnings(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (working_directory / "l.dat").write_text(SAMPLE_LICENSE)
    exit_code, out, err = run_license(capsys, "show", "l.dat")
    assert exit_code == 0
    assert out == SAMPLE_SHOW_OUTPUT
    assert err == "no errors, 1 warning: palclient license lint l.dat\n"


def test_show_json_lists_servers_and_features(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (working_directory / "l.dat").write_text(SAMPLE_LICENSE)
    exit_code, out, _ = run_license(capsys, "show", "l.dat", "--json")
    document = json.loads(out)
    assert exit_code == 0
    assert [entry["host"] for entry in document["servers"]] == ["lic1", "lic2", "lic3"]
    assert [(entry["name"], entry["count"], entry["expiry"]) for entry in document["features"]] == [
        ("A", 1, "2930-12-31"),
        ("B", None, None),
    ]
    assert document["heartbeat_interval_s"] == 10


# --------------------------------------------------------------------------------------------- docs


def test_cli_reference_lists_same_options_as_help(capsys: pytest.CaptureFixture[str]) -> None:
    section = (
        (REFERENCE_DIR / "cli.md")
        .read_text("utf-8")
        .partition("\n## palclient license\n")[2]
        .partition("\n## ")[0]
    )
    help_options = set()
    for subcommand in ("lint", "show", "new"):
        with pytest.raises(SystemExit):
            run_license(capsys, subcommand, "--help")
        help_options |= set(re.findall(r"--[a-z-]+", capsys.readouterr().out)) - {"--help"}
    documented_options = set(re.findall(r"`(--[a-z-]+)", section))
    assert documented_options == help_options, (
        "Update the options under 'palclient license' in docs/reference/cli.md."
    )


def test_lint_runs_with_standard_library_only(license_dat: Path) -> None:
    """Client machines may have no packages installed, which ``python -I -S`` imitates."""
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
    process = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    assert process.returncode == 0
    assert process.stdout == "no errors, no warnings.\n"


def test_documented_example_license_has_reproducible_signature() -> None:
    """The example is signed with a private key that consists of the bytes 0 to 31."""
    private_key = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
    key = SigningKey(private=private_key, public=private_key.public_key().public_bytes_raw())
    example = read_doc_examples("license-file.md", "license")[0]
    unsigned = example.partition(" \\\n")[0] + "\n"
    assert sign_license(unsigned, key) == example, (
        "Update the signature of the first example in docs/reference/license-file.md."
    )
