"""Every public name, parameter and flag of a release is still there."""

import json
import shutil
from functools import cache
from pathlib import Path

import griffe
import pytest

from tests.support.releases import (
    CURRENT_SOURCE,
    DESKTOP_RELEASES,
    RELEASED_FAULT_NAMES,
    RELEASES,
    SourceTree,
    release_source,
)
from tests.support.systems import IS_WINDOWS

PUBLIC = (
    "palclient",
    "palclient.issuing",
    "palclient.licensefile",
    "palclient.redirect",
    "fakeserver",
    # What the manual of a release names in other modules.
    "palclient.__main__:main",
    "palclient.cli:main",
    "palclient.config:find_outranking",
    "palclient.models:Grant",
    f"fakeserver.faults:{RELEASED_FAULT_NAMES}",
    "fakeserver.faults.behavior:Behavior",
    "fakeserver.faults.catalog:FAULTS",
    "fakeserver.faults.latency:Latency",
    "fakeserver.faults.settings:Flag,Seconds",
    "fakeserver.http.codec:Refused",
    "fakeserver.local_licenses:LocalLicenses",
    "fakeserver.model.events:Answer,Checkout,Request",
    "fakeserver.pytest_plugin:triad,triad_ini,local_license",
)
# These need packages that are not installed here, so griffe reads their source.
INTEGRATIONS = (
    "integrations.dask.SeatBudget",
    "integrations.dask.SeatPlugin",
    "integrations.ray.SeatBudget",
    "integrations.ray.kill",
    "qt.LeaseMonitor",
)
DIALOGS = ("qt.acquire", "tk.acquire")
# Only the library calls these constructors; their arguments are private objects.
NOT_CONSTRUCTED_BY_USERS = ("Lease", "AsyncLease", "FakeNode", "LocalLicenses")
# Where the releases differ, and the calls of both work.
ALLOWED = {
    "87c3004": (
        *(("PARAMETER_CHANGED_DEFAULT", name) for name in ("jobs", "only_from", "hunk")),
        ("PARAMETER_MOVED", "luck"),  # `random` has its place and meaning
    )
}
# `status` waits longer there, or it would report a stopped server as silent.
ALLOWED_ON_WINDOWS = (("PARAMETER_CHANGED_DEFAULT", "timeout"),) if IS_WINDOWS else ()


@cache
def stubs(source):
    """The public names, by module."""
    return json.loads(source.run("api", *PUBLIC))


@cache
def flags(source):
    """What the commands accept and require."""
    return json.loads(source.run("flags"))


def breaks(old, new, allowed=()):
    """What griffe finds between two modules, one line each."""
    for each in griffe.find_breaking_changes(old, new):
        if (each.kind.name, getattr(each.old_value, "name", "")) in allowed:
            continue
        if not any(f".{name}.__init__" in each.obj.path for name in NOT_CONSTRUCTED_BY_USERS):
            values = (each.old_value, each.new_value)
            changed = [str(value) for value in values if isinstance(value, griffe.Parameter)]
            yield f"{each.obj.path}: {each.kind.value} {' -> '.join(changed)}".strip()


def parsed(name, stub):
    """A stub as a module of griffe."""
    return griffe.visit(name, Path("stub.py"), stub)


@pytest.mark.parametrize("commit", RELEASES)
def test_the_python_api_of_a_release_is_kept(commit):
    """Names, members, parameters, defaults, and the base classes of errors."""
    old, new = stubs(release_source(commit)), stubs(CURRENT_SOURCE)
    assert "def checkout(feature, *" in old["palclient"]
    allowed = ALLOWED.get(commit, ()) + ALLOWED_ON_WINDOWS
    found = [
        line
        for name in old
        for line in breaks(parsed(name, old[name]), parsed(name, new[name]), allowed)
    ]
    assert not found, "\n".join(found)


@cache
def load(source):
    """The source of palclient. By default, griffe would prefer that in the working folder."""
    package = griffe.load(
        "palclient",
        search_paths=[source.directory],
        allow_inspection=False,
        try_relative_path=False,
    )
    assert package.filepath == source.directory / "palclient" / "__init__.py"
    return package


def integrations(source, paths):
    """Some names of palclient as one module."""
    module = griffe.Module("integrations")
    for path in paths:
        found = load(source)[path]
        module.members[path] = found = found.final_target if found.is_alias else found
        if found.is_function and found.parameters and "**arguments" in found.parameters:
            # griffe takes any parameter that is gone for one that ``**arguments`` still accepts.
            del found.parameters["**arguments"]
    return module


@pytest.mark.parametrize("commit", RELEASES[1:])
def test_the_integrations_are_kept(commit):
    """Dask, Ray, Qt and Tk."""
    paths = INTEGRATIONS + DIALOGS * (commit in DESKTOP_RELEASES)
    assert not list(
        breaks(integrations(release_source(commit), paths), integrations(CURRENT_SOURCE, paths))
    )


@pytest.mark.parametrize(
    "before,after", [("    suspect = Signal", "    late = Signal"), ("title: str", "caption: str")]
)
def test_a_break_in_an_integration_is_found(before, after, tmp_path):
    """The guard itself."""
    old, paths = release_source(RELEASES[-1]), ("qt.LeaseMonitor", "qt.acquire")
    (tmp_path / "palclient").mkdir()
    (tmp_path / "palclient/__init__.py").touch()
    file = Path(shutil.copy(old.directory / "palclient/qt.py", tmp_path / "palclient"))
    file.write_text(file.read_text("utf-8").replace(before, after), "utf-8")
    assert list(breaks(integrations(old, paths), integrations(SourceTree(tmp_path), paths)))


@pytest.mark.parametrize("commit", RELEASES)
def test_the_flags_of_a_release_are_kept(commit):
    """Each takes the values that it took, and no released command has a new required one."""
    old, new = flags(release_source(commit)), flags(CURRENT_SOURCE)
    assert "palclient status: --json with 0 values" in old["accepts"]
    accepted = set(new["accepts"])
    gone = [fact for fact in old["accepts"] if not {fact, f"{fact.split('=')[0]}=*"} & accepted]
    assert not gone, "\n".join(gone)
    required = {name for name in new["requires"] if name.split(":")[0] in old["accepts"]}
    assert required <= set(old["requires"])


@pytest.mark.parametrize("commit", RELEASES[2:])
def test_the_abbreviations_of_a_release_are_kept(commit):
    """A new flag can capture one, or make it ambiguous. Then add it as a hidden flag."""
    old, new = flags(release_source(commit)), flags(CURRENT_SOURCE)
    assert "palserver service: --hosted with 0 values" in old["accepts"]
    assert "palclient status: --js means --json" in old["abbreviations"]
    gone = sorted({*old["abbreviations"]} - {*new["abbreviations"]})
    assert not gone, "\n".join(gone)


@pytest.mark.parametrize(
    "before,after",
    [
        ("def seat(", "def _seat("),
        ("def checkout(feature, *,", "def checkout(feature, *, product,"),
        ("timeout='10.0'", "timeout='5.0'"),
        ("is_a_CheckoutDenied", "is_a_Other"),
        ("__enter__", "_enter"),
    ],
)
def test_a_break_is_found(before, after):
    """The guard itself."""
    stub = stubs(CURRENT_SOURCE)["palclient"]
    assert list(breaks(parsed("palclient", stub), parsed("palclient", stub.replace(before, after))))


@pytest.mark.parametrize("ci,end", [("true", pytest.fail), ("", pytest.skip)])
def test_missing_history_fails_in_ci_and_skips_elsewhere(monkeypatch, ci, end):
    """A shallow clone must not turn the guards off in silence."""
    monkeypatch.setenv("CI", ci)
    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception), match="unshallow") as ended:
        release_source("0000000")
    assert ended.type is end.Exception
