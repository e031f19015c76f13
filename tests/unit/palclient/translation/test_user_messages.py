"""``error.user_message``, and its translation."""

import pickle
import re
from types import SimpleNamespace

import pytest

from palclient import CheckoutDenied, PalError, errors, install_translation
from palclient.client.sources.local.license import _ERROR_CODES
from palclient.core.error_messages import ADVICE
from palclient.core.flow import FailureKind

ERROR_TYPES = [
    value
    for value in vars(errors).values()
    if isinstance(value, type) and issubclass(value, PalError)
]


def make_denial(reason):
    """Return a denial. The braces in its feature name reveal a message that is formatted twice."""
    return CheckoutDenied("For the administrator.", feature="CAM{0}", reason=reason)


@pytest.fixture(autouse=True)
def _reset_translation():
    yield
    install_translation(None)


@pytest.mark.parametrize("error_type", ERROR_TYPES)
def test_user_message_is_one_or_two_sentences_without_jargon(error_type):
    # Bypass __init__, whose arguments differ between the classes.
    error = error_type.__new__(error_type, "For the administrator.")
    vars(error).update(feature="CAM", reason="unheard-of")
    assert re.fullmatch(r"[A-Z][^.]+\.( [A-Z][^.]+\.)?", error.user_message)
    assert not re.search(r"palclient|SERVERNAME|quorum|\d|For the", error.user_message)


@pytest.mark.parametrize("reason", ADVICE)
def test_each_denial_reason_has_specific_user_message(reason):
    error = pickle.loads(pickle.dumps(make_denial(reason)))  # noqa: S301
    # "CAM{0}" is the feature's name. An unknown reason gets the generic message.
    assert "CAM{0}" in error.user_message
    assert error.user_message != make_denial("unheard-of").user_message
    assert error.user_message.count(".") <= 2
    assert str(error) == "For the administrator."


def test_each_local_license_refusal_has_distinct_user_message():
    # "?" stands for an unknown reason.
    refusals = [
        errors.LocalLicenseRefused("", feature="CAM", reason=reason)
        for reason in (*_ERROR_CODES, "?")
    ]
    assert len({error.user_message for error in refusals}) == len(refusals)


def test_translation_changes_user_message_but_not_str():
    error = make_denial("expired")
    install_translation(SimpleNamespace(gettext=lambda _: "{feature} ist abgelaufen."))
    assert error.user_message == "CAM{0} ist abgelaufen."
    assert str(error) == "For the administrator."


@pytest.mark.parametrize(
    "translation", ["{Merkmal}", "{feature", "{0}", "{feature.x}", "{feature:d}"]
)
def test_translation_with_invalid_placeholder_falls_back_to_english(translation):
    install_translation(SimpleNamespace(gettext=lambda _: translation))
    assert make_denial("expired").user_message.startswith("The license for CAM{0} has expired.")


@pytest.mark.parametrize(
    "outcome, expected_text",
    [
        (FailureKind.NOT_SIGNED, "no license from the publisher"),
        (FailureKind.NOT_TRUSTED, "secure connection"),
        (FailureKind.NO_TLS, "secure connection"),
        (FailureKind.REFUSED, "cannot be reached"),
    ],
)
def test_user_message_prefers_tls_or_signature_failure_to_unreachable(outcome, expected_text):
    """One server refuses the connection. If another responded, the network is not the problem."""
    probes = [
        SimpleNamespace(outcome=failure.value, detail="")
        for failure in (FailureKind.REFUSED, outcome)
    ]
    assert expected_text in errors.NoServerReachable("", probes=probes).user_message
