"""Pickle values of every public class, and unpickle those of another version. Prints JSON.

The optional argument is a file with the output of the other version.
"""

import dataclasses
import json
import pickle
import sys
from collections.abc import Mapping
from enum import Enum
from pathlib import Path
from typing import get_args

import palclient
from fakeserver import FakeTriad
from palclient import config, issuing, redirect

INI = b"""[License]
SERVERNAME=27000@lic1,27000@lic2,27000@lic3
SERVERNAME=27000@old
TLS=yes
PROXY=http://proxy:3128
LICENSE_ACCESS_KEY=0123456789abcdef
"""
LICENSE = b"""SERVER lic1 0000000000a1 27000
VENDOR acme
PACKAGE SUITE acme 1.0 COMPONENTS="F G:2.0" SIGN=0123ABCD
FEATURE SUITE acme 1.0 31-dec-2099 4 SIGN=0123ABCD
FEATURE incomplete
"""
OPTIONS = b"GROUP staff ann bob\nRESERVE 1 F GROUP staff\nREPORTLOG report.log\n"

pickled_classes = set()


def make_settings():
    """Return sample configuration objects to pickle, by label."""
    environment = dataclasses.replace(
        config.get_environment(), environ={"LM_LICENSE_FILE": "27000@lic1"}
    )
    return {
        "config": palclient.find_servername(ini="a.ini"),
        "environment": environment,
        "outranking": config.find_outranking(environment=environment),
        "retry policy": palclient.RetryPolicy(),
        "product": palclient.Product("Sketch"),
        "feature": issuing.Feature("F", seats=3),
        "server": issuing.Server(name="lic1", hostid="ANY", port=27000),
    }


def make_file_results():
    """Return sample results of parsing and redirecting files to pickle, by label."""
    plan = palclient.plan_redirect(["a.ini", "b.ini", "missing.ini"], to="27000@new")
    if hasattr(plan, "notes"):  # since 0.9.0
        plan = dataclasses.replace(plan, notes=("A linked directory was not searched.",))
    return {
        "ini file": palclient.read_ini(INI),
        "license file": palclient.read_license_file(LICENSE),
        "options file": palclient.read_options_file(OPTIONS),
        "redirect plan": plan,
        "redirect report": plan.apply(journal="journal.jsonl"),
    }


def make_client_results():
    """Return sample results of client calls to pickle, by label."""
    with (
        FakeTriad({"F": 4}) as triad,
        palclient.Client(triad.servername, timeout=60) as client,
        client.checkout("F") as lease,
    ):
        return {
            "status": client.status(),
            "usage": client.usage(),
            "borrowed seat": client.borrow("F", for_s=3600),
            "counters": client.counters,
            "diagnosis": palclient.doctor(servers=triad.servername),
            "events": make_events(lease.grant),
        }


def make_events(grant):
    """Return an event of each class. Only the types of nested values matter to ``pickle``."""
    values = {"grant": grant, "new": palclient.Endpoint(host="lic1", port=27000)}
    return [
        cls(**{name: values.get(name, name) for name in field_names(cls)})
        for cls in get_args(palclient.Event)
    ]


def field_names(value):
    # Pickling omits an event's lease, and the cause of a wait.
    is_waiting = value is palclient.Waiting or isinstance(value, palclient.Waiting)
    omitted = {"reason", "detail"} if is_waiting else {"lease_ref"}
    return [field.name for field in dataclasses.fields(value) if field.name not in omitted]


def flatten(value, path=""):
    """Return a line for each leaf of a value, such as ``.servername.port = 27000``."""
    pickled_classes.add(type(value))
    if dataclasses.is_dataclass(value):
        children = [(name, getattr(value, name)) for name in field_names(value)]
    elif isinstance(value, Mapping):
        children = value.items()
    elif isinstance(value, tuple | list):
        children = enumerate(value)
    elif isinstance(value, frozenset | set):
        children = enumerate(sorted(value))
    else:
        return [f"{path} = {'function' if callable(value) else repr(value)}"]
    lines = [line for name, child in children for line in flatten(child, f"{path}.{name}")]
    # Without a line, a collection that lost its items would look like an unknown field.
    return lines or [f"{path} = empty"]


def unpickle_and_flatten(pickle_hex):
    try:
        return flatten(pickle.loads(bytes.fromhex(pickle_hex)))  # noqa: S301 - written by this program
    except Exception as error:  # noqa: BLE001
        return [f"failed to load: {error!r}"]


def list_public_classes():
    members = [
        getattr(module, name)
        for module in (palclient, issuing, redirect)
        for name in module.__all__
    ]
    return {member for member in members if isinstance(member, type)}


Path("a.ini").write_bytes(INI)
Path("b.ini").write_text("[License]\nSERVERNAME=27000@old\n")
sample_values = make_settings() | make_file_results() | make_client_results()
for cls in list_public_classes():
    if issubclass(cls, Enum):
        sample_values |= {repr(member): member for member in cls}
output = {"own": {name: flatten(value) for name, value in sample_values.items()}}
output["pickles"] = {name: pickle.dumps(value).hex() for name, value in sample_values.items()}
output["omitted"] = sorted(
    cls.__name__ for cls in list_public_classes() - pickled_classes if dataclasses.is_dataclass(cls)
)
if sys.argv[1:]:
    pickles = json.loads(Path(sys.argv[1]).read_text())["pickles"]
    output["loaded"] = {name: unpickle_and_flatten(text) for name, text in pickles.items()}
json.dump(output, sys.stdout)
