"""``palclient license new``: licenses for servers, and trials."""

from __future__ import annotations

import os
from datetime import date, timedelta
from pathlib import Path

import pytest

from palclient import checkout, cli, read_license_file
from palclient.client.sources.local.license import read_today
from palclient.licenses.file.signing import SignatureStatus, check_signature, read_key
from tests.support.license_cli import TRIAD_LICENSE_OPTIONS, run_license


@pytest.fixture
def run_license_new(local_license, tmp_path):
    """Return a function that recreates the trial license, and returns the exit code."""
    local_license.key.save(key := tmp_path / "publisher.pem")

    def run_license_new(flags):
        local_license.trial_path.unlink(missing_ok=True)
        arguments = ["license", "new", str(local_license.trial_path), "--sign", str(key)]
        try:
            return cli.main([*arguments, *flags.split()])
        except SystemExit as system_exit:
            return system_exit.code

    return run_license_new


def trial_days_left(local_license, feature="CAM", **options):
    """Check out a feature from the trial license, and return the days until it expires."""
    with checkout(feature, **local_license.arguments, **options) as lease:
        assert lease.is_trial
        return (lease.license_expires - read_today()) // timedelta(1)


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


def test_new_signs_with_given_key_or_temporary_key(
    license_dat: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The fixture has created license.dat and key.pem with the same options."""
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
def test_new_with_invalid_option_writes_no_file(
    invalid_option: list[str],
    message: str,
    working_directory: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    options = list(TRIAD_LICENSE_OPTIONS)
    if invalid_option[0] in options:
        position = options.index(invalid_option[0])
        del options[position : position + 2]
    exit_code, _, err = run_license(capsys, "new", "license.dat", *options, *invalid_option)
    assert exit_code == 2  # ExitCode.USAGE
    assert message in err
    assert not list(working_directory.iterdir())


def test_new_warns_about_past_expiry(license_command):
    """It may be a mistake that only the customer would notice."""
    command = "new a.lic --servers 27000@a --hostids ANY --feature F=1 --expires 2020-01-01"
    assert "expired on 2020-01-01" in license_command(f"{command} --key key.pem").err


def test_keygen_creates_private_file(license_command):
    license_command("keygen new.pem")
    assert os.name == "nt" or Path("new.pem").stat().st_mode & 0o777 == 0o600


def test_new_prints_summary_of_license(license_command):
    command = "new a.lic --servers 27000@a --hostids ANY --feature A=1 --expires 2040-01-31"
    assert license_command(f"{command} --key key.pem").err == "A 1.0: 1 seat, until 2040-01-31\n"


def test_trial_period_starts_at_first_use(local_license, run_license_new, capsys):
    assert run_license_new("--feature CAM --feature FEA --trial-days 14 --version 2") == 0
    output = capsys.readouterr()
    assert "CAM 2: any computer, a trial until 14 days after the first use" in output.err
    assert "Warning" not in output.err
    assert "trial_file" in output.out

    # Time that passes before the first checkout does not count.
    local_license.move_clock(days=100)
    assert trial_days_left(local_license, "FEA", version="2") == 14


def test_reissued_trial_restarts_only_with_new_trial_id(local_license, run_license_new):
    """A 14-day trial is issued three times, five days apart. Only the third has a new trial ID."""
    days_left_by_license = []
    for id_option in ("", "", "--trial-id second"):
        assert run_license_new(f"--feature CAM --trial-days 14 {id_option}") == 0
        days_left_by_license.append(trial_days_left(local_license))
        local_license.move_clock(days=5)
    assert days_left_by_license == [14, 9, 14]


@pytest.mark.parametrize(
    "flags, message",
    [
        ("--feature CAM", "--trial-days for a trial"),
        ("--feature CAM --trial-id b", "--trial-id requires --trial-days"),
        ("--feature CAM=5 --trial-days 9", "use --feature CAM"),
        ("--feature CAM --trial-days 0", "3650"),
        ("--feature CAM --trial-days 9 --servers 1@a", "combined with --servers"),
        (
            "--feature CAM --trial-days 9 --heartbeat-interval 0",
            "combined with --heartbeat-interval",
        ),
        ("--feature CAM --trial-days 9 --replace", "combined with --replace"),
        ("--feature CAM --trial-days 9 --like a.lic", "combined with --like"),
        ("--feature CAM --trial-days 9 --borrow 5", "combined with --borrow"),
        ("--feature CAM --trial-days 9 --trial-id a/b", "trial_id must be a name"),
    ],
)
def test_invalid_trial_options_print_error_and_write_no_file(
    local_license, run_license_new, capsys, flags, message
):
    assert run_license_new(flags) != 0
    assert message in capsys.readouterr().err
    assert not local_license.trial_path.exists()
