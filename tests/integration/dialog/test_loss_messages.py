"""The modal license window blocks the application's Save button, so it says to close it first."""

from types import SimpleNamespace

import pytest

from palclient import LeaseLost, LeaseState, install_translation
from palclient.dialog.services.lease_snapshot import read_lease_snapshot
from palclient.translation.released_texts import RELEASED_IDS

CAUSES = ["", "a-future-cause", "not-running", "loan-ended", "license-ended"]


def lose(cause):
    """Return the error of a lost lease, and the window's text about that lease."""
    error = LeaseLost("lost", reason="lost", last_confirmed_s_ago=1, feature="F", cause=cause)

    def ensure_held():
        raise error

    lease = SimpleNamespace(
        state=LeaseState.LOST, license_expires=None, is_local=False, ensure_held=ensure_held
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "palclient.dialog.services.lease_snapshot.will_reclaim", lambda *_, **__: True
        )
        return error, read_lease_snapshot(lease, "F").loss_message


@pytest.fixture
def install():
    yield lambda gettext: install_translation(SimpleNamespace(gettext=gettext))
    install_translation(None)


@pytest.mark.parametrize("cause", [*CAUSES, "id-returned"])
def test_only_the_window_says_to_close_it_first(cause):
    error, text = lose(cause)
    assert "Close this window, save your work" in text
    assert "Save your work" not in text
    assert "Save your work" in error.user_message


@pytest.mark.parametrize("cause", CAUSES)
def test_an_older_catalog_still_translates_the_message(install, cause):
    install(lambda text: text if text in RELEASED_IDS else f"<{text}>")
    error, text = lose(cause)
    assert text == error.user_message
    assert text.startswith("<")


def test_a_current_catalog_translates_the_window_text(install):
    install(lambda text: f"<{text}>")
    assert lose("")[1].startswith("<The license was lost. Close this window")
