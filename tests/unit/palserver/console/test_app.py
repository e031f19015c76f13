"""How one login or logout affects later ones, and other visitors."""

from palserver.console.login import ATTEMPTS_BEFORE_LOCKOUT
from tests.support.processes.console import hidden_fields


def test_logout_leaves_other_session_logged_in(admin, make_browser):
    other_admin = make_browser()
    other_admin.log_in()

    admin.post("/console/logout", **hidden_fields(admin.get()))

    assert not admin.is_logged_in
    assert other_admin.is_logged_in


def test_successful_login_resets_failed_attempts(make_browser):
    browser = make_browser()
    for _ in range(2):
        for _ in range(ATTEMPTS_BEFORE_LOCKOUT - 1):
            assert browser.log_in("wrong").status == 401
        assert browser.log_in().status == 303


def test_lockout_survives_successful_login_from_other_address(make_browser):
    locked_out = make_browser("192.0.2.7")
    for _ in range(ATTEMPTS_BEFORE_LOCKOUT):
        locked_out.log_in("wrong")

    assert make_browser("192.0.2.8").log_in().status == 303
    assert locked_out.log_in().status == 429
