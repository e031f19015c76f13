"""Local licenses and trials under wrong clocks, extensions and a change of the publisher's key."""

from datetime import UTC, date, datetime

import pytest

from palclient import PalError, checkout, computer_id, install_license
from palclient.client import wall_clock
from palclient.issuing import Feature, PublisherKey, issue_on

ISSUED = date(2090, 1, 5)
YEAR = {"expires": date(2090, 12, 31)}


class Desk:
    """One user's computer, and the publisher."""

    def __init__(self, local_license, monkeypatch):
        self.key, self.path, self._patch = local_license.key, local_license.path, monkeypatch
        self.keys = [self.key.public]

    def issue(self, *, issued=ISSUED, key=None, hostid=None, **terms):
        """Return a trial, or a license for this computer."""
        hostid = hostid or (None if "trial_days" in terms else computer_id())
        sold = [Feature("CAM", **terms)]
        return issue_on(issued, key or self.key, vendor="acme", features=sold, hostid=hostid)

    def write(self, **terms):
        """Replace the file."""
        self.path.write_text(self.issue(**terms))

    def install(self, **terms):
        """Add to the file."""
        install_license(self.issue(**terms), license_file=self.path, publisher_keys=self.keys)

    def start(self, at, **more):
        """Return the last day, or else the cause of the refusal."""
        now = datetime.fromisoformat(at).replace(tzinfo=UTC).timestamp()
        self._patch.setattr(wall_clock, "read_clock", lambda: now)
        try:
            with checkout("CAM", license_file=self.path, publisher_keys=self.keys, **more) as lease:
                return str(lease.license_expires)
        except PalError as error:
            self.error = error
            return error.local_license.cause


@pytest.fixture
def desk(local_license, monkeypatch):
    return Desk(local_license, monkeypatch)


@pytest.mark.parametrize("terms", [YEAR, {"trial_days": 30}])
def test_the_error_of_a_time_zone_is_tolerated(desk, terms):
    desk.write(**terms)
    last_day = desk.start("2090-01-10 18:00")
    assert desk.start("2090-01-10 03:01") == last_day != "clock"
    assert desk.start("2090-01-10 02:59") == "clock"


def test_a_time_zone_does_not_cost_the_last_hours_but_the_end_stands(desk):
    desk.write(**YEAR)
    assert desk.start("2091-01-01 02:00") == "ended"
    assert desk.start("2090-12-31 17:00") == "2090-12-31"
    assert desk.start("2091-01-02") == "ended"
    assert desk.start("2090-12-31 23:59") == "clock"


def test_after_a_wrong_year_a_license_of_the_same_day_and_terms_helps(desk):
    desk.write(**YEAR)
    seen = [desk.start(day) for day in ("2090-01-10", "2091-01-11", "2090-01-11")]
    assert seen == ["2090-12-31", "ended", "clock"]
    assert "supplier" in desk.error.user_message
    assert "supplier" in desk.error.message
    desk.install(**YEAR)
    assert desk.start("2090-01-11") == "2090-12-31"


def test_a_trial_does_not_begin_before_it_was_issued(desk):
    desk.write(trial_days=30)
    assert desk.start("2001-01-01") == "clock"
    assert desk.start("2090-01-04 08:59") == "clock"
    assert desk.start("2090-01-04 09:01") == "2090-02-03"


def test_a_bought_license_runs_under_a_dead_battery(desk):
    desk.write(**YEAR)
    assert desk.start("2001-01-01") == desk.start("2090-01-10") == "2090-12-31"


def test_a_new_trial_helps_once_where_an_older_one_began_under_a_dead_battery(desk):
    desk.write(trial_days=30, issued=None)
    assert desk.start("2001-01-01 12:00") == "2001-01-31"
    assert desk.start("2090-01-10") == "trial-ended"
    desk.write(trial_days=30)
    assert desk.start("2090-01-10 12:00") == "2090-02-09"
    desk.write(trial_days=30, issued=date(2090, 3, 1))
    assert desk.start("2090-03-01") == "trial-ended"


@pytest.mark.parametrize("days, cause", [([], "trial-ended"), (["2090-10-01"], "clock")])
def test_only_a_trial_id_gives_a_new_trial(desk, days, cause):
    today = "2090-02-20 12:00" if cause == "trial-ended" else "2090-01-11 12:00"
    desk.write(trial_days=30)
    for day in ("2090-01-10", *days):
        desk.start(day)
    desk.write(trial_days=14, issued=date(2090, 1, 11))
    assert desk.start(today) == cause
    desk.install(trial_days=14, trial_id="more")
    assert desk.start(today) == ("2090-03-06" if cause == "trial-ended" else "2090-01-25")
    desk.write(trial_days=14, trial_id="more", vendor_string="sent again")
    assert desk.start("2090-04-01") == "trial-ended"


def test_an_unsigned_trial_id_does_not_count(desk):
    desk.write(trial_days=30)
    desk.start("2090-01-10")
    desk.path.write_text(desk.path.read_text().replace(" HOSTID", " trial_id=2 HOSTID"))
    assert desk.start("2090-03-01") == "trial-ended"


@pytest.mark.parametrize("is_shipped", [False, True])
def test_an_early_extension_adds_all_its_days(desk, is_shipped):
    desk.write(trial_days=30)
    more = {"trial_file": desk.path.rename(desk.path.with_name("trial.lic"))} if is_shipped else {}
    assert desk.start("2090-01-10 12:00", **more) == "2090-02-09"
    desk.install(trial_days=14, trial_id="more")
    for day in ("2090-01-11", "2090-02-08", "2090-02-09 12:00", "2090-02-23"):
        assert desk.start(day, **more) == "2090-02-23"
    assert desk.start("2090-02-24", **more) == "trial-ended"


@pytest.mark.parametrize("first, then", [("old", "old new"), ("old new", "new"), ("old", "new")])
def test_a_trial_keeps_its_first_day_under_a_new_key(desk, first, then):
    new = PublisherKey.generate()
    public = {"old": desk.key.public, "new": new.public}
    desk.keys = [public[name] for name in first.split()]
    desk.write(trial_days=30)
    desk.start("2090-01-10 12:00")
    desk.keys = [public[name] for name in then.split()]
    desk.write(trial_days=30, key=new)
    assert desk.start("2090-01-20") == "2090-02-09"
    assert desk.start("2090-02-20") == "trial-ended"


def test_another_vendor_with_the_same_feature_has_its_own_trial(desk):
    desk.write(trial_days=30)
    desk.start("2090-01-10")
    desk.keys = [(other := PublisherKey.generate()).public]
    trial = [Feature("CAM", trial_days=30)]
    desk.path.write_text(issue_on(ISSUED, other, vendor="zenith", features=trial))
    assert desk.start("2090-03-01 12:00") == "2090-03-31"


@pytest.mark.parametrize(
    "terms, change, cause",
    [
        ({"hostid": "0200DEADBEEF"}, "", "other-machine"),
        ({"version": "0.9"}, "", "version"),
        ({"starts": date(2091, 1, 1)}, "", "not-started"),
        ({}, "01-jan-2099", "changed"),
        ({}, "perma nent", "unreadable"),
    ],
)
def test_the_cause_is_that_of_the_bought_line(desk, terms, change, cause):
    desk.write(trial_days=30)
    desk.start("2090-01-10")
    bought = desk.issue(**terms).replace("permanent", change or "permanent")
    desk.path.write_text(desk.path.read_text() + bought)
    assert desk.start("2090-02-20", version="1.0") == cause


def test_a_damaged_line_of_another_feature_does_not_hide_the_end_of_the_trial(desk):
    desk.write(trial_days=30)
    desk.start("2090-01-10")
    desk.path.write_text(desk.path.read_text() + "FEATURE CAD acme\n")
    assert desk.start("2090-02-20") == "trial-ended"


def test_a_trial_of_the_fixture_begins_on_any_day(local_license):
    local_license.move_clock(days=-100)
    local_license.write_trial("CAM")
    with checkout("CAM", **local_license.arguments) as lease:
        assert lease.valid
