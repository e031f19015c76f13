"""Test the public names and signatures, and that an import has no side effects."""

from __future__ import annotations

import inspect
import subprocess
import sys
import typing
from collections.abc import Callable

import pytest

import fakeserver
import palclient
from palclient import errors, licensefile, redirect

NAMES = (
    "AsyncClient AsyncLease acheckout Counters install_signal_handlers Acquired CheckoutDenied"
    " CheckoutTimeout Client ClientClosed Component Config ConfigError Endpoint FeatureLine"
    " FeatureUsage Grant Holder IniDocument IniError Lease LeaseForked LeaseLost LeaseState"
    " LicenseFile LicenseFileError Lost MasterChanged NoQuorum NoServerReachable NodeStatus"
    " OptionGroup OptionRule OptionsFile OtherOption PackageLine PalError Probe Problem"
    " ProtocolError Reacquired Recovered Resumed RetryPolicy Returned SeatsTaken ServerLine"
    " ServerName ServerNameError Suspect TriadStatus TriadUnavailable VendorLine Waiting"
    " __version__ Diagnostic Event checkout find_servername parse_servername read_ini"
    " install_translation save_servername"
    " read_license_file read_lmstat read_options_file FileChange FileOutcome RedirectPlan"
    " RedirectReport plan_redirect undo_redirect seat doctor Diagnosis Check Verdict"
    " computer_id install_license LocalLicenseRefused ActivationRefused Product"
    " Acquiring BorrowedSeat RedirectInterrupted FeatureNotLicensed"
    " activate_license renew_license"
).split()


def parameters(function: Callable[..., object]) -> dict[str, object]:
    """Return the parameters of a callable with their defaults, or an empty value without one."""
    return {
        name: one.default
        for name, one in inspect.signature(function).parameters.items()
        if name != "self"
    }


def test_the_public_names_are_fixed() -> None:
    """API: names are fixed; add a new one here and in the changelog."""
    assert sorted(palclient.__all__) == sorted(NAMES)
    assert dir(palclient) == sorted(NAMES)


@pytest.mark.parametrize("name", NAMES)
def test_each_public_name_exists_and_is_documented(name: str) -> None:
    value = getattr(palclient, name)
    assert name == "__version__" or inspect.getdoc(value)
    assert getattr(palclient, name) is value


@pytest.mark.parametrize("module", [palclient, licensefile, redirect, fakeserver])
def test_the_annotations_of_all_public_names_resolve(module):
    """Tools such as pydantic, typer and Sphinx call ``get_type_hints``."""
    for name in module.__all__:
        value = getattr(module, name)
        members = inspect.getmembers(value) if inspect.isclass(value) else []
        parts = [each for key, each in members if not key.startswith("_") or key == "__init__"]
        for part in (value, *parts):
            found = getattr(part, "fget", part)
            if inspect.isroutine(found) or (found is value and inspect.isclass(found)):
                typing.get_type_hints(found)
    assert typing.get_type_hints(palclient.checkout)["return"] is palclient.Lease


def test_an_unknown_name_raises_attribute_error() -> None:
    """The same error as for any module."""
    with pytest.raises(AttributeError, match="no attribute 'chekout'"):
        getattr(palclient, "chekout")  # noqa: B009  # a type checker refuses the plain form


def test_the_signature_of_checkout_is_fixed() -> None:
    """API, first table."""
    assert parameters(palclient.checkout) == {
        "feature": inspect.Parameter.empty,
        "version": "0",
        "count": 1,
        "servers": None,
        "ini": None,
        "app": None,
        "ini_names": None,
        "timeout": 10.0,
        "wait": 0.0,
        "reacquire": "auto",
        "on_event": None,
        "publisher_keys": (),
        "offline": "auto",
        "ttl": None,
        "access_key": None,
        "license_file": None,
        "trial_file": None,
    }
    kinds = [one.kind for one in inspect.signature(palclient.checkout).parameters.values()]
    assert kinds[1:] == [inspect.Parameter.KEYWORD_ONLY] * (len(kinds) - 1)


def test_seat_has_the_signature_of_checkout() -> None:
    """API: ``seat(feature, **as checkout)``."""
    assert inspect.signature(palclient.seat) == inspect.signature(palclient.checkout)


def test_client_checkout_has_the_parameters_of_checkout_without_the_configuration() -> None:
    """API: a Client has its servers already; ``None`` stands for the client's default."""
    common = parameters(palclient.checkout).keys() - {
        "servers",
        "ini",
        "app",
        "ini_names",
        "publisher_keys",
        "access_key",
        "license_file",
        "trial_file",
    }
    assert parameters(palclient.Client.checkout).keys() == common
    made = parameters(palclient.Client)
    assert {
        "servers",
        "ini",
        "app",
        "ini_names",
        "timeout",
        "retry",
        "holder",
        "reacquire",
        "on_event",
    } <= made.keys()
    assert made["timeout"] == 10.0
    assert made["reacquire"] == "auto"
    assert made["retry"] == palclient.RetryPolicy()


def test_every_error_of_the_tree_is_public() -> None:
    """API, Errors: each error can be imported from where ``checkout`` is."""
    tree = {
        name
        for name, kind in vars(errors).items()
        if isinstance(kind, type) and issubclass(kind, errors.PalError)
    }
    assert tree <= set(NAMES)
    assert all(getattr(palclient, name) is getattr(errors, name) for name in tree)


def test_pickling_a_lease_raises_with_advice() -> None:
    """API: a lease belongs to one process."""
    with pytest.raises(TypeError, match="Check out a new lease"):
        # Pickling fails before a lease needs a triad.
        palclient.Lease.__reduce__(None)  # type: ignore[arg-type]


QUIET = """
import sys
from collections.abc import Callable
sys.stdout = sys.stderr = None  # any output fails
import palclient
assert not [name for name in sys.modules if name.startswith("palclient.")], sorted(sys.modules)
"""


def test_importing_prints_nothing_and_loads_none_of_our_modules() -> None:
    """API: an import prints nothing and has no side effects.

    (Third parties, threads and files: tests/project/test_architecture.py.)
    """
    done = subprocess.run([sys.executable, "-c", QUIET], check=False, timeout=30)
    assert done.returncode == 0
