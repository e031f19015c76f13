"""Expiry of node-locked licenses and trials: wrong clocks, extensions and key rotation."""

from datetime import UTC, date, datetime

import pytest

from palclient import PalError, checkout, computer_id, install_license
from palclient.client import wall_clock
from palclient.issuing import Feature, PublisherKey, issue_on

ISSUE_DATE = date(2090, 1, 5)
EXPIRES_END_OF_2090 = {"expires": date(2090, 12, 31)}


class SimulatedComputer:
    """A computer with a settable clock, and a license file for the feature CAM."""

    def __init__(self, local_license, monkeypatch):
        self.publisher_key = local_license.key
        self.license_path = local_license.path
        self._monkeypatch = monkeypatch
        self.trusted_keys = [self.publisher_key.public]

    def issue_license(self, *, issued=ISSUE_DATE, key=None, hostid=None, **terms):
        """Return a trial, or a license for this computer."""
        hostid = hostid or (None if "trial_days" in terms else computer_id())
        features = [Feature("CAM", **terms)]
        return issue_on(
            issued, key or self.publisher_key, vendor="acme", features=features, hostid=hostid
        )

    def write_license(self, **terms):
        """Replace the license file with a newly issued license."""
        self.license_path.write_text(self.issue_license(**terms))

    def install_license(self, **terms):
        """Add a newly issued license to the license file."""
        install_license(
            self.issue_license(**terms),
            license_file=self.license_path,
            publisher_keys=self.trusted_keys,
        )

    def checkout_at(self, iso_time, **options):
        """Check out at this UTC time; return the license's expiry date, or the cause of refusal."""
        now = datetime.fromisoformat(iso_time).replace(tzinfo=UTC).timestamp()
        self._monkeypatch.setattr(wall_clock, "read_clock", lambda: now)
        try:
            with checkout(
                "CAM", license_file=self.license_path, publisher_keys=self.trusted_keys, **options
            ) as lease:
                return str(lease.license_expires)
        except PalError as error:
            self.last_error = error
            return error.local_license.cause


@pytest.fixture
def computer(local_license, monkeypatch):
    return SimulatedComputer(local_license, monkeypatch)


@pytest.mark.parametrize("terms", [EXPIRES_END_OF_2090, {"trial_days": 30}])
def test_clock_rollback_is_tolerated_up_to_15_hours(computer, terms):
    """Correcting a wrong time zone must not be refused as clock tampering (cause "clock")."""
    computer.write_license(**terms)
    expiry_date = computer.checkout_at("2090-01-10 18:00")
    assert computer.checkout_at("2090-01-10 03:01") == expiry_date != "clock"
    assert computer.checkout_at("2090-01-10 02:59") == "clock"


def test_only_small_clock_rollback_restores_expired_license(computer):
    computer.write_license(**EXPIRES_END_OF_2090)
    assert computer.checkout_at("2091-01-01 02:00") == "ended"
    # Nine hours back may be a time zone correction.
    assert computer.checkout_at("2090-12-31 17:00") == "2090-12-31"
    assert computer.checkout_at("2091-01-02") == "ended"
    # A day back is refused as clock tampering.
    assert computer.checkout_at("2090-12-31 23:59") == "clock"


def test_reissued_license_clears_clock_error_after_wrong_year(computer):
    computer.write_license(**EXPIRES_END_OF_2090)
    # The second checkout has the wrong year, so the third looks like a clock rollback.
    results = [computer.checkout_at(day) for day in ("2090-01-10", "2091-01-11", "2090-01-11")]
    assert results == ["2090-12-31", "ended", "clock"]
    # The error advises asking the supplier to reissue the license.
    assert "supplier" in computer.last_error.user_message
    assert "supplier" in computer.last_error.message

    computer.install_license(**EXPIRES_END_OF_2090)
    assert computer.checkout_at("2090-01-11") == "2090-12-31"


def test_trial_does_not_start_before_issue_date(computer):
    # The issue date is 2090-01-05. The clock may be up to 15 hours behind.
    computer.write_license(trial_days=30)
    assert computer.checkout_at("2001-01-01") == "clock"
    assert computer.checkout_at("2090-01-04 08:59") == "clock"
    assert computer.checkout_at("2090-01-04 09:01") == "2090-02-03"


def test_purchased_license_works_with_clock_before_issue_date(computer):
    """A dead clock battery must not lock out a paying user."""
    computer.write_license(**EXPIRES_END_OF_2090)
    assert computer.checkout_at("2001-01-01") == computer.checkout_at("2090-01-10") == "2090-12-31"


def test_trial_restarts_once_if_first_use_predates_issue_date(computer):
    """A user whose clock was wrong at first use gets a full trial, but cannot repeat that."""
    # Without an issue date, the trial starts even though the clock is decades behind.
    computer.write_license(trial_days=30, issued=None)
    assert computer.checkout_at("2001-01-01 12:00") == "2001-01-31"
    assert computer.checkout_at("2090-01-10") == "trial-ended"

    # This copy has the default issue date, 2090-01-05, which shows that the first use was wrong.
    computer.write_license(trial_days=30)
    assert computer.checkout_at("2090-01-10 12:00") == "2090-02-09"

    # A copy with a still later issue date does not restart the trial again.
    computer.write_license(trial_days=30, issued=date(2090, 3, 1))
    assert computer.checkout_at("2090-03-01") == "trial-ended"


@pytest.mark.parametrize("later_uses, cause", [([], "trial-ended"), (["2090-10-01"], "clock")])
def test_unusable_trial_restarts_only_with_new_trial_id(computer, later_uses, cause):
    """A publisher can grant a second trial by giving it a new ID. Reissuing one has no effect.

    The first trial has either expired, or is blocked because ``later_uses`` has a future date,
    which makes today look like a clock rollback.
    """
    today = "2090-02-20 12:00" if cause == "trial-ended" else "2090-01-11 12:00"
    computer.write_license(trial_days=30)
    for day in ("2090-01-10", *later_uses):
        computer.checkout_at(day)

    # A newer trial without an ID counts as the same trial.
    computer.write_license(trial_days=14, issued=date(2090, 1, 11))
    assert computer.checkout_at(today) == cause

    computer.install_license(trial_days=14, trial_id="more")
    # The new trial expires 14 days from today.
    assert computer.checkout_at(today) == ("2090-03-06" if cause == "trial-ended" else "2090-01-25")

    # The same ID does not work twice.
    computer.write_license(trial_days=14, trial_id="more", vendor_string="sent again")
    assert computer.checkout_at("2090-04-01") == "trial-ended"


def test_unsigned_trial_id_does_not_restart_trial(computer):
    computer.write_license(trial_days=30)
    computer.checkout_at("2090-01-10")
    # The user adds a trial ID by hand, which the signature does not cover.
    computer.license_path.write_text(
        computer.license_path.read_text().replace(" HOSTID", " trial_id=2 HOSTID")
    )
    assert computer.checkout_at("2090-03-01") == "trial-ended"


@pytest.mark.parametrize("is_shipped", [False, True])
def test_extension_installed_during_trial_adds_its_full_duration(computer, is_shipped):
    """A 14-day extension starts when the 30-day trial expires, not when it is installed.

    ``checkout_at`` returns the expiry date, or the cause of a refusal.
    """
    computer.write_license(trial_days=30)
    options = (
        {"trial_file": computer.license_path.rename(computer.license_path.with_name("trial.lic"))}
        if is_shipped
        else {}
    )
    assert computer.checkout_at("2090-01-10 12:00", **options) == "2090-02-09"

    computer.install_license(trial_days=14, trial_id="more")
    for day in ("2090-01-11", "2090-02-08", "2090-02-09 12:00", "2090-02-23"):
        assert computer.checkout_at(day, **options) == "2090-02-23"
    assert computer.checkout_at("2090-02-24", **options) == "trial-ended"


@pytest.mark.parametrize(
    "keys_before, keys_after", [("old", "old new"), ("old new", "new"), ("old", "new")]
)
def test_publisher_key_rotation_does_not_restart_trial(computer, keys_before, keys_after):
    """An update brings the same trial signed with a new key, which must not grant more days.

    ``keys_before`` and ``keys_after`` name the keys that the application trusts in each release.
    """
    new_key = PublisherKey.generate()
    public_keys = {"old": computer.publisher_key.public, "new": new_key.public}
    computer.trusted_keys = [public_keys[name] for name in keys_before.split()]
    computer.write_license(trial_days=30)
    computer.checkout_at("2090-01-10 12:00")

    computer.trusted_keys = [public_keys[name] for name in keys_after.split()]
    computer.write_license(trial_days=30, key=new_key)
    # The trial still expires 30 days after its first use.
    assert computer.checkout_at("2090-01-20") == "2090-02-09"
    assert computer.checkout_at("2090-02-20") == "trial-ended"


def test_vendors_with_same_feature_name_have_separate_trials(computer):
    computer.write_license(trial_days=30)
    computer.checkout_at("2090-01-10")  # Starts the first vendor's trial.
    other_key = PublisherKey.generate()
    computer.trusted_keys = [other_key.public]
    trial = [Feature("CAM", trial_days=30)]
    computer.license_path.write_text(
        issue_on(ISSUE_DATE, other_key, vendor="zenith", features=trial)
    )
    # The first vendor's trial has expired, but this one expires a full 30 days from now.
    assert computer.checkout_at("2090-03-01 12:00") == "2090-03-31"


@pytest.mark.parametrize(
    "terms, tampered_expiry, cause",
    [
        ({"hostid": "0200DEADBEEF"}, "", "other-machine"),
        ({"version": "0.9"}, "", "version"),
        ({"starts": date(2091, 1, 1)}, "", "not-started"),
        ({}, "01-jan-2099", "changed"),
        ({}, "perma nent", "unreadable"),
    ],
)
def test_refusal_cause_comes_from_purchased_license_not_expired_trial(
    computer, terms, tampered_expiry, cause
):
    """A paying user needs to know why their license is unusable, not that the trial has expired.

    The license either has unsuitable ``terms``, or its expiry date was edited after signing.
    """
    computer.write_license(trial_days=30)
    computer.checkout_at("2090-01-10")

    purchased_license = computer.issue_license(**terms).replace(
        "permanent", tampered_expiry or "permanent"
    )
    computer.license_path.write_text(computer.license_path.read_text() + purchased_license)
    assert computer.checkout_at("2090-02-20", version="1.0") == cause


def test_damaged_line_of_other_feature_does_not_hide_trial_expiry(computer):
    computer.write_license(trial_days=30)
    computer.checkout_at("2090-01-10")
    computer.license_path.write_text(computer.license_path.read_text() + "FEATURE CAD acme\n")
    assert computer.checkout_at("2090-02-20") == "trial-ended"


def test_local_license_fixture_trial_starts_with_clock_in_past(local_license):
    """After the fixture's clock is moved back, its trial must not count as not yet issued."""
    local_license.move_clock(days=-100)
    local_license.write_trial("CAM")
    with checkout("CAM", **local_license.arguments) as lease:
        assert lease.valid


def test_claim_that_fails_after_checkin_seeks_no_offline_license(local_license, monkeypatch):
    """The renewal thread can be in the middle of a request when the lease is checked in."""
    local_license.write_trial("F")
    lease = checkout("F", **local_license.arguments)
    lease.checkin()
    leases = lease._session.leases
    fallbacks = []
    monkeypatch.setattr(leases, "fall_back_to_offline", fallbacks.extend)
    leases.on_claim_failed(lease._record, "", now=0.0, is_final=False)
    assert lease._record not in fallbacks
