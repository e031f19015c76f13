"""Writing and restoring registry values that may be modified concurrently."""

from unittest.mock import Mock

import pytest

from palclient.platforms import registry as system
from palclient.redirect.apply import apply_change
from palclient.redirect.registry_edit import make_value_change
from palclient.redirect.registry_values import plan_value_changes, plan_value_restore
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import Why
from tests.support.stubs.registry import ANN_SID, BOB_SID, FakeRegistry

KEY = r"HKLM\SOFTWARE\FLEXlm License Manager"
VALUE_NAME = "LM_LICENSE_FILE"


@pytest.fixture
def registry(monkeypatch):
    """Install a fake registry that has only the values of two other vendors."""
    fake_registry = FakeRegistry()
    fake_registry[KEY].update(ACME_LICENSE_FILE="1@acme", ZETA_LICENSE_FILE="1@zeta")
    monkeypatch.setattr(system, "get_registry", lambda: fake_registry)
    return fake_registry


def make_change(*, old, new, key=KEY):
    """Return a planned change to the LM_LICENSE_FILE value of a registry key."""
    path = rf"{key}\{VALUE_NAME}"
    return make_value_change(path, path, old, new, with_diff=False)


@pytest.mark.parametrize("current_user", [ANN_SID, BOB_SID])
def test_every_user_option_plans_each_users_value_once(registry, current_user):
    registry.user = current_user
    for user in (ANN_SID, BOB_SID):
        registry[rf"HKU\{user}\Environment"][VALUE_NAME] = f"1@{user}"
    changes = plan_value_changes([VALUE_NAME], ServerNameEditOptions(port=7), every_user=True)
    assert sorted(change.old for change in changes) == [f"1@{ANN_SID}", f"1@{BOB_SID}"]


@pytest.mark.parametrize(
    "current, why",
    [("1@a", Why.CHANGED_SINCE), ("1@z", Why.CHANGED_SINCE), ("1@old", Why.INTERRUPTED)],
)
def test_canceled_write_keeps_value_and_reports_concurrent_edit(registry, current, why):
    registry[KEY][VALUE_NAME] = current
    change = make_change(old="1@old", new="1@new")
    assert apply_change(change, run_id="ab", is_wanted=lambda: False).why is why
    assert registry[KEY][VALUE_NAME] == current


@pytest.mark.parametrize("current", ["1@a", "1@z", None])
def test_undo_of_modified_value_is_skipped_and_reports_intended_change(registry, current):
    """Three runs changed the value from 1@lic to 4@lic, and it was then edited or deleted."""
    registry[KEY][VALUE_NAME] = current
    history = [make_change(old=f"{port}@lic", new=f"{port + 1}@lic") for port in (1, 2, 3)]
    outcome = plan_value_restore(history, with_diff=False)
    assert outcome.why is Why.CHANGED_SINCE
    assert outcome.old == "4@lic"
    assert outcome.new == "1@lic"
    assert "it was 1@lic" in outcome.reason


@pytest.mark.parametrize(
    "key, current, suspects_logoff",
    [
        (rf"HKU\{BOB_SID}\Environment", None, True),
        (rf"HKU\{BOB_SID}\Environment", "1@edited", False),
        (KEY, None, False),
    ],
)
def test_undo_suspects_logoff_only_if_other_users_value_is_missing(
    registry, key, current, suspects_logoff
):
    """Windows unloads a user's registry keys at logoff, which makes their values look deleted."""
    registry[key][VALUE_NAME] = current
    outcome = plan_value_restore([make_change(old="1@old", new="1@new", key=key)], with_diff=False)
    assert ("logged on" in outcome.reason) is suspects_logoff


def test_unreadable_registry_fails_redirect_and_undo_without_raising(registry):
    registry.read = Mock(side_effect=PermissionError(13, "Access is denied"))
    outcomes = plan_value_changes([VALUE_NAME], ServerNameEditOptions(port=7), every_user=False)
    assert {outcome.why for outcome in outcomes} == {Why.SYSTEM}
    history = [make_change(old="1@old", new="1@new")]
    assert plan_value_restore(history, with_diff=False).why is Why.SYSTEM
