"""``palclient license new --trial-days``."""

from datetime import timedelta

import pytest

from palclient import checkout, cli
from palclient.client.sources.local.license import read_today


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


def test_trial_period_starts_at_first_use(local_license, run_license_new, capsys):
    assert run_license_new("--feature CAM --feature FEA --trial-days 14 --version 2") == 0
    output = capsys.readouterr()
    assert "CAM 2: any computer, a trial until 14 days after the first use" in output.err
    assert "Warning" not in output.err
    assert "trial_file" in output.out

    local_license.move_clock(days=100)
    assert trial_days_left(local_license, "FEA", version="2") == 14


def test_reissued_trial_restarts_only_with_new_trial_id(local_license, run_license_new):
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
