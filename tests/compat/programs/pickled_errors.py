"""Pickle errors of every class, and unpickle those of another version. Prints JSON.

The optional argument is a file with the output of the other version.
"""

import importlib
import inspect
import json
import pickle
import socket
import sys
from contextlib import suppress
from pathlib import Path

import palclient
from palclient import errors
from palclient.models import Endpoint, Probe

ARGUMENTS = {
    "message": "Cannot check out SKETCH for Jürgen.",
    "advice": "Run `palclient doctor`.",
    "code": -4,
    "path": "C:\\Sketch\\palclient.ini",
    "line": 2,
    "column": 12,
    "value": "27000@@lic1",
    "position": 6,
    "suggestion": "27000@lic1",
    "feature": "SKETCH",
    "reason": "seats-taken",
    "cause": "license-ended",
    "in_use": 5,
    "total": 5,
    "retry_after_s": 2.5,
    "last_confirmed_s_ago": 61.5,
}
PUBLISHER_KEY = "5e0e3618d3f94c6336679a766c6166cac4dc31a3711a4345aa5f1d35263bd171"
PUBLIC_ATTRIBUTES = (*ARGUMENTS, "retryable", "probes", "local_license", "report")


def make_probe(outcome, detail):
    """Return a sample record of a failed request, as attached to connection errors."""
    request = {"endpoint": Endpoint(host="lic1", port=27000), "asked": "checkout", "times": 3}
    return Probe(
        **request, began_s=0.5, took_s=0.25, outcome=outcome, detail=detail, answered=False
    )


def make_error(cls, **changes):
    """Return an error with a value for each argument that its class has in this version."""
    values = ARGUMENTS | {"probes": (make_probe("refused", "Connection refused"),)} | changes
    accepted = inspect.signature(cls).parameters
    return cls(**{name: value for name, value in values.items() if name in accepted})


def catch_error(function, *arguments, **options):
    try:
        function(*arguments, **options)
    except errors.PalError as error:
        return error
    raise AssertionError(f"{function} did not fail")


def make_error_of_each_class():
    # Some releases define more error classes in this module.
    with suppress(ImportError):
        importlib.import_module("palclient.keys.shop")
    classes = [errors.PalError]
    # The list grows during the loop, so this finds indirect subclasses too.
    for cls in classes:
        classes += cls.__subclasses__()
    return {cls.__name__: make_error(cls) for cls in classes}


def make_variants():
    """Return errors whose ``user_message`` depends on a private attribute or on stored text."""
    variants = {}
    for class_name, attribute, value in (
        ("CheckoutDenied", "_is_for_loan", True),
        ("LocalLicenseRefused", "_hint", "trial"),
        ("LocalLicenseRefused", "_told", "Die Karte ist abgelaufen."),
        ("NoServerReachable", "_site_servername", "27000@site"),
        ("NoQuorum", "_renewal_failure", "Die Karte ist gesperrt."),
    ):
        cls = getattr(errors, class_name, None)
        if hasattr(cls, attribute):
            variants[attribute] = make_error(cls)
            setattr(variants[attribute], attribute, value)
    for detail in ("its certificate has an unknown issuer", "its certificate has expired"):
        probes = (make_probe("not trusted", detail),)
        variants[detail] = make_error(errors.NoServerReachable, probes=probes)
    variants["idle"] = make_error(errors.LeaseLost, reason="it was idle for 900 s")
    return variants


def make_real_failures():
    """Return the errors of real calls, which may attach more than a constructor does."""
    failures = {"mistyped": catch_error(palclient.parse_servername, "27000@@lic1")}
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        options = {"servers": f"{closed.getsockname()[1]}@127.0.0.1", "timeout": 0}
        failures["unreachable"] = catch_error(palclient.checkout, "SKETCH", **options)
        if hasattr(errors, "LocalLicenseRefused"):
            options |= {"license_file": "missing.lic", "publisher_keys": [PUBLISHER_KEY]}
            failures["no license file"] = catch_error(palclient.checkout, "SKETCH", **options)
    return failures


def make_interruption():
    """Return the exception of Ctrl+C during a redirect, with a report, if this version has one."""
    from palclient import redirect

    if not hasattr(redirect, "RedirectInterrupted"):
        return {}
    Path("a.ini").write_text("[License]\nSERVERNAME=1@old\n")
    # These two cause warnings, and an outcome for another application's file.
    Path("b.ini").write_text("[Sales]\nSERVERNAME=1@old\nSERVERNAME=1@other\n")
    Path("odbc").mkdir(exist_ok=True)
    Path("odbc/odbc.ini").write_text("[Sales]\nServername=db1\n")
    plan = redirect.plan_redirect(["a.ini", "b.ini", "odbc", "missing.ini"], to="1@new")
    return {
        "RedirectInterrupted": redirect.RedirectInterrupted(plan.apply(journal="journal.jsonl"))
    }


def to_json(value):
    """Convert an error, or one of its attributes, to JSON data for comparison between versions."""
    if isinstance(value, BaseException):
        names = [name for name in PUBLIC_ATTRIBUTES if hasattr(value, name)]
        contents = {name: to_json(getattr(value, name)) for name in names}
        return {"class": type(value).__name__, "str": str(value), **contents}
    if isinstance(value, tuple):
        return [to_json(item) for item in value]
    if hasattr(value, "outcomes"):  # A redirect report, with one outcome per file.
        repr(value)  # Fails if this version has a field that the pickle did not set.
        return [
            [row.path, row.status.value, row.reason, [warning.message for warning in row.warnings]]
            for row in value.outcomes
        ]
    return repr(value) if isinstance(value, Probe) else value


def describe_error(error):
    return {"contents": to_json(error), "user_message": getattr(error, "user_message", None)}


def unpickle_and_describe(pickle_hex):
    try:
        return describe_error(pickle.loads(bytes.fromhex(pickle_hex)))  # noqa: S301 - written by this program
    except Exception as error:  # noqa: BLE001
        return {"failure": repr(error)}


sample_errors = (
    make_error_of_each_class() | make_variants() | make_real_failures() | make_interruption()
)
output = {"own": {name: describe_error(error) for name, error in sample_errors.items()}}
output["pickles"] = {name: pickle.dumps(error).hex() for name, error in sample_errors.items()}
if sys.argv[1:]:
    pickles = json.loads(Path(sys.argv[1]).read_text())["pickles"]
    output["loaded"] = {name: unpickle_and_describe(text) for name, text in pickles.items()}
json.dump(output, sys.stdout)
