"""``palclient license lint``: signatures, expiry, INI files and options files."""

from __future__ import annotations

import json
import re
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from palclient import cli
from palclient.cli.license import summary
from palclient.licenses.file.signing import new_key, read_key, write_key
from tests.support.license_cli import LINE_UNTIL_JUNE_2040, NODE_LOCKED_LINE, run_license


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
    """A missing file returns the usage error code, and invalid arguments exit with it."""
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


def test_lint_suggests_closest_feature_for_typo_at_start_or_end(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    # The last 36 names are decoys, such as "a0". File a is the license, and b the options file.
    names = ["mesher", "solver", *(f"{letter}{n}" for letter in "amsz" for n in range(9))]
    (tmp_path / "a").write_text("".join(f"FEATURE {name} v 1.0 permanent 1\n" for name in names))
    (tmp_path / "b").write_text("INCLUDE besher USER u\nINCLUDE solve1 USER u\n")
    cli.main(["license", "lint", "a", "--options", "b"])
    output = "".join(capsys.readouterr())
    assert "Did you mean mesher?" in output
    assert "Did you mean solver?" in output


@pytest.mark.parametrize(
    "renewal_start, is_seamless", [("1-jul-2040", True), ("2-jul-2040", False)]
)
def test_lint_warns_about_expiry_only_if_renewal_leaves_gap(
    sign_template, license_command, renewal_start, is_seamless
):
    renewal_line = LINE_UNTIL_JUNE_2040.replace("2040", "2041")
    sign_template(f"{LINE_UNTIL_JUNE_2040}\n{renewal_line} START={renewal_start}")
    # There is no warning long before the first line expires, or once the renewal has started.
    for day in ("2040-01-01", "2040-08-01"):
        assert license_command(f"lint out.lic --on {day}").out == "no errors, no warnings.\n"
    # Ten days before it expires, the warning depends on whether the renewal follows directly.
    assert ("no warnings" in license_command("lint out.lic --on 2040-06-20").out) is is_seamless


@pytest.mark.skipif(not hasattr(time, "tzset"), reason="needs a settable time zone")
@pytest.mark.parametrize(
    "zone, now, is_expired",
    [("EAST-13", "2040-06-30 20:00", False), ("WEST8", "2040-07-01 01:30", True)],
)
def test_show_and_lint_check_expiry_against_utc_date(
    sign_template, license_command, zone, now, is_expired
):
    """The license is valid through 2040-06-30 UTC. In ``zone``, ``now`` (UTC) is another date."""

    class FrozenDatetime(datetime):
        @classmethod
        def now(cls, tz=None):
            instant = datetime.fromisoformat(now).replace(tzinfo=UTC)
            return datetime.fromtimestamp(instant.timestamp(), tz)

    sign_template(LINE_UNTIL_JUNE_2040)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(summary, "datetime", FrozenDatetime)
            patch.setenv("TZ", zone)
            time.tzset()
            outputs = [license_command(f"{command} out.lic").out for command in ("show", "lint")]
    finally:
        time.tzset()
    assert ["expired" in output for output in outputs] == [is_expired, is_expired]


@pytest.mark.parametrize("lint_path, txt_name", [(".", "next.LIC.txt"), ("out.lic", "out.lic.txt")])
def test_lint_warns_about_license_file_with_txt_suffix(
    sign_template, license_command, lint_path, txt_name
):
    """Windows editors may append .txt, which Explorer then hides."""
    sign_template(LINE_UNTIL_JUNE_2040)
    Path(txt_name).write_text(NODE_LOCKED_LINE)
    output = license_command(f"lint {lint_path}").out
    assert f"{txt_name}, line 1, column 1: warning: This file is not read" in output


@pytest.mark.usefixtures("license_dat")
def test_lint_rejects_key_that_differs_from_publisher_key(capsys):
    command = "lint license.dat --json --on 2030-01-01 --key key.pem --publisher-key".split()
    with pytest.raises(SystemExit, match="2"):
        run_license(capsys, *command, new_key().public.hex())
    assert "different keys" in capsys.readouterr().err
    assert run_license(capsys, *command, read_key("key.pem").public.hex())[2] == ""


SERVER_HEADER = "SERVER lic1 ANY 27000\nVENDOR acme\n"
CURRENT_LINE = "FEATURE CAM acme 1.0 30-jun-2040 5"
FUTURE_LINE = "FEATURE CAM acme 1.0 30-jun-2041 5 START=1-jul-2040"
FUTURE_NODE_LOCKED_LINE = f"{NODE_LOCKED_LINE} START=1-jul-2040"
START_WARNING = "{} cannot be used until 2040-07-01."


def lint_start_dates(license_command, files, on="2040-06-15"):
    """Lint a file for each list of lines, and return (path, line, message) about starts."""
    for index, lines in enumerate(files):
        text = "".join(f"{line} SIGN=0123ABCD\n" for line in lines)
        Path(f"{index}.lic").write_text(SERVER_HEADER + text)
    report = json.loads(license_command(f"lint . --on {on} --json").out)
    problems = [*report["problems"], *report["notes"]]
    return [
        (problem["path"], problem["line"], problem["message"])
        for problem in problems
        if "cannot be used" in problem["message"]
    ]


@pytest.mark.parametrize(
    "files, path, line, names",
    [
        ([[FUTURE_LINE]], "0.lic", 3, "CAM"),
        ([[CURRENT_LINE, FUTURE_NODE_LOCKED_LINE]], "0.lic", 4, "DRAW"),
        ([[CURRENT_LINE.replace("jun", "may")], [f"{FUTURE_LINE} SUPERSEDE"]], "1.lic", 3, "CAM"),
        # Only the line that starts first is reported, even if a later one will supersede it.
        (
            [["INCREMENT CAM acme 1.0 permanent 1 START=1-jul-2041 SUPERSEDE", FUTURE_LINE]],
            "0.lic",
            4,
            "CAM",
        ),
        (
            [[FUTURE_LINE, 'PACKAGE CAM acme COMPONENTS="A B C D"']],
            "0.lic",
            3,
            "CAM",
        ),
        (
            [
                [CURRENT_LINE, 'PACKAGE CAM acme COMPONENTS="MILL"'],
                [FUTURE_LINE, 'PACKAGE CAM acme COMPONENTS="MILL TURN"'],
            ],
            "1.lic",
            3,
            "TURN",
        ),
    ],
)
def test_lint_reports_if_only_unexpired_lines_start_later(
    license_command, files, path, line, names
):
    assert lint_start_dates(license_command, files) == [(path, line, START_WARNING.format(names))]
    assert lint_start_dates(license_command, files, on="2040-07-01") == []


@pytest.mark.parametrize(
    "files",
    [
        [[CURRENT_LINE], [FUTURE_LINE]],
        [[CURRENT_LINE], [f"{FUTURE_LINE} SUPERSEDE"]],
        [[CURRENT_LINE, f"{FUTURE_LINE} SUPERSEDE"]],
        [[CURRENT_LINE, FUTURE_LINE.replace("FEATURE", "INCREMENT")]],
        [[LINE_UNTIL_JUNE_2040, FUTURE_NODE_LOCKED_LINE]],
        [[LINE_UNTIL_JUNE_2040], [f"{FUTURE_NODE_LOCKED_LINE} SUPERSEDE"]],
        [
            ["FEATURE ALL acme 1.0 30-jun-2040 5", 'PACKAGE ALL acme COMPONENTS="CAM"'],
            [FUTURE_LINE],
        ],
    ],
)
def test_lint_has_no_start_warning_for_renewal_of_current_license(license_command, files):
    assert lint_start_dates(license_command, files) == []


def test_lint_with_publisher_key_warns_about_each_server_without_key(
    license_command, sign_template
):
    servers = (
        f"SERVER a 01 27000\nSERVER b 02 27000 KEY={new_key().public.hex()}\nSERVER c 03 27000"
    )
    sign_template(f"{servers}\nVENDOR acme\nFEATURE CAM acme 1.0 permanent 5\n")
    assert license_command("lint out.lic").out == "no errors, no warnings.\n"

    publisher_key = read_key("key.pem").public.hex()
    out = license_command(f"lint out.lic --publisher-key {publisher_key} --json").out
    assert [problem["message"] for problem in json.loads(out)["problems"]] == [
        f"Server {host} has no KEY=, so applications that use publisher_keys will reject it."
        for host in "ac"
    ]
