"""The exception hierarchy, pickling and error codes."""

from __future__ import annotations

import copy
import pickle

import pytest

from palclient import errors
from palclient.errors import (
    CheckoutDenied,
    CheckoutTimeout,
    ClientClosed,
    ConfigError,
    FeatureNotLicensed,
    IniError,
    LeaseForked,
    LeaseLost,
    LicenseFileError,
    LocalLicenseRefused,
    NoQuorum,
    NoServerReachable,
    PalError,
    ProtocolError,
    SeatsTaken,
    ServerNameError,
    TriadUnavailable,
)
from palclient.models import Endpoint, Probe

PROBE = Probe(
    endpoint=Endpoint(host="lic1", port=27000),
    asked="checkout",
    began_s=0.0,
    took_s=0.1,
    outcome="refused",
    detail="no",
    answered=False,
)
EXAMPLE_ERRORS: list[PalError] = [
    PalError("What.", advice="Do.", code=-9),
    ConfigError("What.", path="a.ini", line=3, column=7, advice="Do.", code=-1),
    ServerNameError(
        "What.",
        value="a;b",
        position=1,
        suggestion="a,b",
        path="a.ini",
        line=3,
        column=7,
        advice="Do.",
    ),
    IniError("What.", path="a.ini", line=3, column=7),
    LicenseFileError("What.", path="a.lic", line=3, column=7),
    CheckoutDenied("What.", feature="CAD", reason="expired", advice="Do.", code=-10),
    SeatsTaken(
        "What.",
        feature="CAD",
        reason="seats-taken",
        in_use=5,
        total=5,
        retry_after_s=2.5,
        advice="Do.",
        code=-4,
    ),
    TriadUnavailable("What.", probes=(PROBE,), advice="Do.", code=-1),
    NoServerReachable("What.", probes=(PROBE,)),
    LocalLicenseRefused("What.", feature="CAD", reason="ended", advice="Do.", code=-10),
    FeatureNotLicensed("What.", feature="CAD", probes=(PROBE,), advice="Do."),
    NoQuorum("What.", probes=(PROBE,)),
    CheckoutTimeout("What.", probes=(PROBE, PROBE)),
    LeaseLost("What.", reason="gone", last_confirmed_s_ago=1.5, advice="Do."),
    LeaseForked("What.", reason="forked", last_confirmed_s_ago=1.5),
    ProtocolError("What.", code=-42),
    ClientClosed("What.", advice="Do."),
    errors.ActivationRefused("What."),
]
DOCUMENTED_BASES = {
    "PalError": "Exception",
    "ConfigError": "PalError ValueError",
    "ServerNameError": "ConfigError",
    "IniError": "ConfigError",
    "LicenseFileError": "ConfigError",
    "CheckoutDenied": "PalError",
    "SeatsTaken": "CheckoutDenied",
    "LocalLicenseRefused": "CheckoutDenied",
    "FeatureNotLicensed": "CheckoutDenied NoServerReachable",
    "TriadUnavailable": "PalError",
    "NoServerReachable": "TriadUnavailable",
    "NoQuorum": "TriadUnavailable",
    "CheckoutTimeout": "TriadUnavailable TimeoutError",
    "LeaseLost": "PalError",
    "LeaseForked": "LeaseLost",
    "ProtocolError": "PalError",
    "ClientClosed": "PalError",
    "ActivationRefused": "PalError",
}


def test_exception_hierarchy_matches_documentation() -> None:
    """Applications rely on ``except PalError`` and the other base classes in the API reference."""
    error_types = {
        name: error_type
        for name, error_type in vars(errors).items()
        if isinstance(error_type, type) and issubclass(error_type, BaseException)
    }
    bases = {
        name: " ".join(base.__name__ for base in error_type.__bases__)
        for name, error_type in error_types.items()
    }
    assert bases == DOCUMENTED_BASES, "Update DOCUMENTED_BASES and docs/reference/api.md."
    example_types = {type(example).__name__ for example in EXAMPLE_ERRORS}
    assert example_types == set(DOCUMENTED_BASES), "Add each error class to EXAMPLE_ERRORS."


@pytest.mark.parametrize("error", EXAMPLE_ERRORS, ids=lambda error: type(error).__name__)
@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
def test_pickling_preserves_error_attributes(error: PalError, protocol: int) -> None:
    """Process pools and task queues pickle exceptions."""
    restored = pickle.loads(pickle.dumps(error, protocol))  # noqa: S301  # our own bytes
    assert type(restored) is type(error)
    assert str(restored) == str(error)
    assert restored.args == error.args
    assert vars(restored) == vars(error)
    assert restored.code == error.code
    assert restored.retryable == error.retryable
    assert restored.advice == error.advice
    assert restored.message == "What."


@pytest.mark.parametrize("error", EXAMPLE_ERRORS, ids=lambda error: type(error).__name__)
def test_deepcopy_preserves_error_notes(error: PalError) -> None:
    error = copy.copy(error)
    error.add_note("seen on pc7")
    restored = copy.deepcopy(error)
    assert restored.__notes__ == ["seen on pc7"]
    assert str(restored) == str(error)


def test_str_shows_advice_below_message() -> None:
    assert str(PalError("What.", advice="Do.")) == "What.\nDo."
    assert str(PalError("What.")) == "What."


def test_error_codes_default_to_flexnet_numbers() -> None:
    assert NoServerReachable.code == -15
    assert NoQuorum.code == -97
    assert CheckoutTimeout.code == -7
    assert LeaseLost.code == -41
    assert ProtocolError.code == -12
    assert PalError.code is None


def test_code_argument_overrides_default() -> None:
    assert ProtocolError("x", code=-83).code == -83


def test_only_transient_errors_are_retryable() -> None:
    assert {type(example).__name__ for example in EXAMPLE_ERRORS if example.retryable} == {
        "SeatsTaken",
        "TriadUnavailable",
        "NoServerReachable",
        "NoQuorum",
        "CheckoutTimeout",
    }
