"""The kept keys, trials and copied licenses of a release. ``store_subscriber.py`` wrote them."""

import json
import os
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import palclient
from palclient.dialog.controller.dialog_controller import DialogController
from palclient.issuing import Feature, PublisherKey, issue_license
from palclient.licensefile import read_license_file
from tests.compat.internals import set_clock
from tests.compat.stored_state import be_computer
from tests.support.processes.children import wait_until
from tests.support.processes.servers import DAY_S
from tests.support.publisher_clock import freeze_issuing_clock
from tests.support.releases import (
    KEY_RELEASES,
    STORED_FIXTURES_DIR,
    home_environment,
    release_source,
)
from tests.support.systems import needs_linux

pytestmark = pytest.mark.real

OUTCOMES = ("accepted", "refused", "unreachable", "unusable")
"""The stored user has a key for each. Its feature and its product are the outcome in capitals."""


class Subscriber:
    """The user of the stored files, whose publisher has got a second key since then."""

    def __init__(self, commit, monkeypatch):
        self.facts = json.loads(Path("facts.json").read_text())
        self.calls, self._commit, self._monkeypatch = [], commit, monkeypatch
        self._signer = PublisherKey.generate()
        self.keys = [self.facts["publisher_key"], self._signer.public]
        be_computer(monkeypatch, self.facts["computer"])
        self.go_to(day=0)

    def go_to(self, day):
        """Set the user's and the publisher's clock to some days after the files were stored."""
        set_clock(self._monkeypatch, wall_s := self.facts["wall_s"] + day * DAY_S)
        freeze_issuing_clock(self._monkeypatch.setattr, wall_s)
        self.today = datetime.fromtimestamp(wall_s, UTC).date()

    def run_release(self, *deactivated):
        """Return the path and the outcomes of the kept keys, as the release finds them."""
        arguments = "license.lic", self.facts["computer"]["uuid"], *deactivated
        found = json.loads(release_source(self._commit).run("kept_keys", *arguments))
        return Path(found["path"]), found["outcomes"]

    def place_keys(self, stem="keys"):
        """Give the stored files the names that the release gives them in this folder."""
        path = self.run_release()[0]
        for stored in (Path(f"{stem}.json"), *Path().glob(f"{stem}.notes")):
            stored.rename(path.with_suffix(stored.suffix))
        return path

    def issue(self, feature):
        """Return a license for 30 days."""
        sold = [Feature(feature, expires=self.today + timedelta(30))]
        hostid = palclient.computer_id()
        return issue_license(self._signer, vendor="stored", features=sold, hostid=hostid)

    def product(self, name):
        """Return a product whose shop renews every key."""

        def activate(key, computer_id):
            self.calls.append((key, computer_id))
            return self.issue(key.removeprefix("KEY-OF-"))

        return palclient.Product(name, activate=activate, renews=True)

    def acquire(self, feature):
        """Start a program whose user presses nothing. Return the last day of its license."""
        product = self.product(feature)
        given = {"license_file": "license.lic", "publisher_keys": self.keys}
        with DialogController(
            feature, None, given | {"ini_names": ["none.ini"]}, product
        ) as dialog:
            wait_until(lambda: dialog.advance() is None and dialog.is_done, "the lease")
            with dialog.take_lease() as lease:
                return lease.license_expires


@pytest.fixture(params=KEY_RELEASES)
def user(request, tmp_path, monkeypatch):
    """Become the user of the stored files, in a copy of them."""
    monkeypatch.chdir(
        shutil.copytree(STORED_FIXTURES_DIR / request.param / "subscriber", tmp_path / "user")
    )
    for name, value in home_environment(Path("home").resolve()).items():
        monkeypatch.setenv(name, value)
    return Subscriber(request.param, monkeypatch)


def test_each_kept_key_renews_its_license_and_stays_usable_for_the_release(user):
    """Programs of both versions share the file. The release knows which lines a key has brought."""
    user.place_keys()
    user.go_to(day=40)
    for feature in map(str.upper, OUTCOMES):
        assert user.acquire(feature) == user.today + timedelta(30)
        assert (f"KEY-OF-{feature}", palclient.computer_id()) in user.calls
    _, outcomes = user.run_release("REFUSED")
    left = ["ACCEPTED", "UNREACHABLE", "UNUSABLE"]
    assert outcomes == {f"KEY-OF-{feature}": "accepted" for feature in left}
    assert sorted(line.name for line in read_license_file("license.lic").features) == left


def test_the_renewal_of_one_key_keeps_the_outcomes_of_the_others(user):
    """A release reads a file with an outcome that it does not know as empty."""
    user.place_keys()
    user.go_to(day=40)
    user.acquire("ACCEPTED")
    assert user.run_release()[1] == {f"KEY-OF-{each.upper()}": each for each in OUTCOMES}


def test_the_releases_call_of_the_shop_counts_for_its_day(user):
    """The shop has accepted the key, and the license has a month left."""
    user.place_keys()
    given = {"license_file": "license.lic", "publisher_keys": user.keys}
    for day, calls in ((0.5, 0), (1.5, 1)):
        user.go_to(day)
        palclient.renew_license(product=user.product("ACCEPTED"), **given)
        assert len(user.calls) == calls


since_0_6_0 = pytest.mark.parametrize("user", KEY_RELEASES[1:], indirect=True)


@since_0_6_0
@pytest.mark.parametrize("has_notes", [True, False])
def test_the_key_notes_decide_when_the_shop_is_called(user, has_notes):
    """Unreadable notes count as missing, so each result must differ from that without notes."""
    Path("noted.lic").replace("license.lic")
    # Without the add-on's expired line, only the notes remember it.
    lines = Path("license.lic").read_text().replace("\\\n", "").splitlines(keepends=True)
    Path("license.lic").write_text("".join(line for line in lines if " ADDON " not in line))
    notes = user.place_keys("noted").with_suffix(".notes")
    if not has_notes:
        notes.unlink()

    def refuse(key, _computer_id):
        user.calls.append(key)
        raise palclient.ActivationRefused("Canceled.")

    def is_called(name, *days):
        product = palclient.Product(name, activate=refuse, renews=True)
        for day in days:
            user.go_to(day)
            user.calls.clear()
            palclient.renew_license(
                product=product, license_file="license.lic", publisher_keys=user.keys
            )
        return user.calls == [f"KEY-OF-{name}"]

    ten_minutes = 600 / DAY_S
    effects = {
        "purchase_at": is_called("PAYING", ten_minutes),
        "failures": not is_called("FAILING", ten_minutes),
        "products": is_called("SHARED", 2),
        "dated_lines": is_called("LAPSED", 4, 4.1),
        "refused_since": not is_called("CANCELED", 125, 127),
    }
    assert effects == dict.fromkeys(effects, has_notes)


@since_0_6_0
def test_a_subscription_license_covers_any_later_version(user):
    given = {"license_file": "all-versions.lic", "publisher_keys": user.keys}
    with (
        palclient.Client(**given, ini_names=["none.ini"]) as client,
        client.checkout("SKETCH", version="2099.12") as lease,
    ):
        assert lease.is_local is True
        assert lease.license_expires == user.today + timedelta(30)


@needs_linux("flock")
def test_the_kept_keys_change_only_under_the_lock_of_the_release(user, monkeypatch):
    """With a lock of another name, an old and a new program could overwrite each other's keys."""
    import fcntl

    path, was_locked, true_replace = user.place_keys(), [], os.replace
    (lock_path,) = path.parent.glob("*.lock")

    def replace(source, target, **more):
        if Path(target) == path:
            with lock_path.open("rb") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    was_locked.append(False)
                except BlockingIOError:
                    was_locked.append(True)
        true_replace(source, target, **more)

    monkeypatch.setattr(os, "replace", replace)
    user.go_to(day=40)
    user.acquire("ACCEPTED")
    assert set(was_locked) == {True}


def test_a_trial_from_the_command_line_keeps_its_first_day(user):
    """It was made with ``--trial-days 14``, and used at once."""
    given = {"trial_file": "trial.lic", "publisher_keys": user.keys, "ini_names": ["none.ini"]}
    user.go_to(day=10)
    with palclient.Client(**given) as client, client.checkout("T") as lease:
        assert lease.is_trial is True
        assert str(lease.license_expires) == user.facts["trial_ends"]
    user.go_to(day=15)
    with pytest.raises(palclient.PalError, match="trial has ended"):
        palclient.Client(**given).checkout("T")


@pytest.mark.parametrize("has_copy", [True, False])
def test_the_copy_of_a_servers_license_has_the_name_that_the_release_gave_it(user, has_copy):
    """The user has put the license back. A copy that exists is neither changed nor made twice."""
    (copy,) = Path().glob("mixed.lic.*.old")
    content = copy.read_bytes()
    assert [line.name for line in read_license_file(copy).features] == ["F"]
    (shutil.copy if has_copy else shutil.move)(copy, "mixed.lic")
    palclient.install_license(user.issue("L"), license_file="mixed.lic", publisher_keys=user.keys)
    assert {each: each.read_bytes() for each in Path().glob("*.old")} == {copy: content}
