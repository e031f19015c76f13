"""``error.user_message``, and its translation."""

import pickle
import re
from types import SimpleNamespace

import pytest

from palclient import CheckoutDenied, PalError, errors, install_translation
from palclient.client.sources.local.license import _ERROR_CODES
from palclient.core.error_messages import ADVICE
from palclient.core.flow import FailureKind

KINDS = [
    each for each in vars(errors).values() if isinstance(each, type) and issubclass(each, PalError)
]


def deny(reason):
    return CheckoutDenied("For the administrator.", feature="CAM{0}", reason=reason)


@pytest.fixture(autouse=True)
def _english():
    yield
    install_translation(None)


@pytest.mark.parametrize("kind", KINDS)
def test_each_error_has_one_or_two_sentences_without_jargon(kind):
    error = kind.__new__(kind, "For the administrator.")
    vars(error).update(feature="CAM", reason="unheard-of")
    assert re.fullmatch(r"[A-Z][^.]+\.( [A-Z][^.]+\.)?", error.user_message)
    assert not re.search(r"palclient|SERVERNAME|quorum|\d|For the", error.user_message)


@pytest.mark.parametrize("reason", ADVICE)
def test_each_denial_has_words_of_its_own(reason):
    error = pickle.loads(pickle.dumps(deny(reason)))  # noqa: S301
    assert "CAM{0}" in error.user_message
    assert error.user_message != deny("unheard-of").user_message
    assert error.user_message.count(".") <= 2
    assert str(error) == "For the administrator."


def test_each_refusal_of_a_local_license_has_words_of_its_own():
    refusals = [
        errors.LocalLicenseRefused("", feature="CAM", reason=why) for why in (*_ERROR_CODES, "?")
    ]
    assert len({each.user_message for each in refusals}) == len(refusals)


def test_a_translation_changes_only_the_message_for_the_user():
    error = deny("expired")
    install_translation(SimpleNamespace(gettext=lambda _: "{feature} ist abgelaufen."))
    assert error.user_message == "CAM{0} ist abgelaufen."
    assert str(error) == "For the administrator."


@pytest.mark.parametrize("wrong", ["{Merkmal}", "{feature", "{0}", "{feature.x}", "{feature:d}"])
def test_a_wrong_placeholder_gives_the_english_text(wrong):
    install_translation(SimpleNamespace(gettext=lambda _: wrong))
    assert deny("expired").user_message.startswith("The license for CAM{0} has expired.")


@pytest.mark.parametrize(
    "outcome, words",
    [
        (FailureKind.NOT_SIGNED, "no license from the publisher"),
        (FailureKind.NOT_TRUSTED, "secure connection"),
        (FailureKind.NO_TLS, "secure connection"),
        (FailureKind.REFUSED, "cannot be reached"),
    ],
)
def test_the_network_is_not_blamed_for_a_server_that_answers(outcome, words):
    probes = [
        SimpleNamespace(outcome=each.value, detail="") for each in (FailureKind.REFUSED, outcome)
    ]
    assert words in errors.NoServerReachable("", probes=probes).user_message
