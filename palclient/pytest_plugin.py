"""The pytest plugin: fixtures ``triad``, ``triad_ini`` and ``local_license``, marker ``triad``.

See docs/howto/test-your-application.md. pytest loads this module in every session of an environment
with palclient, so it imports ``fakeserver`` only when a test uses a fixture: a project may have its
own module of that name.
"""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Generator, Iterator
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from fakeserver.fixtures.cache import TriadCache
    from fakeserver.local_licenses import LocalLicenses
    from fakeserver.triad import FakeTriad

STATE_VARIABLE = "WIN_PD_OVERRIDE_LOCAL_APPDATA" if os.name == "nt" else "XDG_STATE_HOME"
"""With this, platformdirs moves the user's state folder, which has the borrowed seats."""


def _require_fakeserver() -> None:
    """Fail the test with advice if a module of the project hides our ``fakeserver`` package."""
    found = find_spec("fakeserver")
    if found is None or not found.origin:
        return
    if not (found.submodule_search_locations and find_spec("fakeserver.fake_node")):
        pytest.fail(
            f"{found.origin} hides the fakeserver package that palclient's fixtures need."
            " Rename it, or move it into a package.",
            pytrace=False,
        )


def settings_of(node: pytest.Item) -> dict[str, Any]:
    """Return the settings in the ``triad`` markers of a test. The closest marker wins."""
    settings: dict[str, Any] = {}
    for marker in node.iter_markers("triad"):
        if marker.args:
            raise pytest.UsageError(
                f"{node.nodeid}: the marker triad takes keywords alone, such as"
                " triad(features={'RISK_IND80': 5})."
            )
        settings = {**marker.kwargs, **settings}
    return settings


@pytest.fixture(scope="session")
def _triad_cache() -> Iterator[TriadCache]:
    _require_fakeserver()
    from fakeserver.fixtures.cache import TriadCache

    cache = TriadCache()
    yield cache
    cache.close()


@pytest.fixture
def _own_state(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    """Give a test and its child processes an empty state folder, unless it has one of its own."""
    with pytest.MonkeyPatch.context() as patch:
        if _locate_state() == vars(request.config)["fakeserver_state"]:
            folder = str(tmp_path_factory.mktemp("state"))
            restore = partial(_restore_state, folder, os.environ.get(STATE_VARIABLE))
            vars(request.node)["fakeserver_restore"] = restore
            patch.setenv(STATE_VARIABLE, folder)
        yield
        _release_unused_seats()


def _restore_state(folder: str, original: str | None) -> None:
    """Restore the variable again: a test's ``monkeypatch`` can put ``folder`` back at teardown."""
    if os.environ.get(STATE_VARIABLE) == folder:
        del os.environ[STATE_VARIABLE]
        if original is not None:
            os.environ[STATE_VARIABLE] = original


def _release_unused_seats() -> None:
    # The seat of `palclient.seat` outlasts its last use, and would be claimed in the next test.
    if shared_seat := sys.modules.get("palclient.client.shared_seat"):
        shared_seat.return_unused_seats()


def _locate_state() -> str | None:
    """Return what decides where the state folder is."""
    return os.environ.get(STATE_VARIABLE) or (None if os.name == "nt" else os.environ.get("HOME"))


@pytest.fixture
def triad(
    request: pytest.FixtureRequest, _triad_cache: TriadCache, _own_state: None
) -> Iterator[FakeTriad]:
    """A running fake triad with a master, no seats in use and no faults.

    Set its features with the ``triad`` marker. The developer's own borrowed seats are ignored.
    Leases that the test leaves open on this triad are checked in.
    """
    from fakeserver.model.timing import DEFAULT_HEARTBEAT_S

    settings = settings_of(request.node)
    is_from_marker = bool(settings.keys() & {"heartbeat_s", "ttl_s"})
    wait_scale = 1.0
    if not is_from_marker and (option_s := _read_heartbeat_s(request.config)):
        settings["heartbeat_s"] = option_s
        wait_scale = max(1.0, option_s / DEFAULT_HEARTBEAT_S)
    heartbeat_s = settings.get("heartbeat_s", DEFAULT_HEARTBEAT_S)
    with _triad_cache.use(settings, wait_scale) as leftovers:
        explain_stall = partial(
            _triad_cache.stalls.explain, float(heartbeat_s), is_from_marker=is_from_marker
        )
        vars(request.node)["fakeserver_watchers"] = leftovers, explain_stall
        yield leftovers.triad
        _release_unused_seats()


@pytest.fixture
def triad_ini(triad: FakeTriad, tmp_path: Path) -> Path:
    """The path of an INI file whose SERVERNAME points to this test's ``triad``."""
    return triad.write_ini(tmp_path / "Palisade_NetworkClient.ini")


@pytest.fixture
def local_license(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
    _own_state: None,
) -> LocalLicenses:
    """An issuer of node-locked licenses and trials. Each test starts with no trial history.

    If the test also has a signed ``triad``, both use the same publisher key.
    """
    _require_fakeserver()
    from fakeserver.local_licenses import LocalLicenses

    is_signed = "triad" in request.fixturenames and settings_of(request.node).get("signed")
    used = request.getfixturevalue("triad") if is_signed else None
    launcher = getattr(used, "_launcher", None)
    publisher = None if launcher is None else launcher.credentials.publisher
    return LocalLicenses(tmp_path_factory.mktemp("local"), monkeypatch.setattr, publisher)


def _read_heartbeat_s(config: pytest.Config) -> float | None:
    """Return the heartbeat of the command line or the ini file, if set. Raises UsageError."""
    option = config.getoption("triad_heartbeat", None)
    value = option or config.getini("triad_heartbeat")
    if value in (None, ""):
        return None
    with suppress(TypeError, ValueError):
        if 0 < float(value) < math.inf:
            return float(value)
    name = "--triad-heartbeat" if option else "triad_heartbeat"
    raise pytest.UsageError(f"{name} must be a number of seconds above 0, got {value!r}.")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add ``--triad-heartbeat`` and its ini option."""
    text = (
        "the triad fixture's heartbeat interval in seconds (default: 0.1); the TTL and the"
        " default waits scale with it. Raise it on shared CI runners."
    )
    parser.getgroup("palclient").addoption("--triad-heartbeat", metavar="SECONDS", help=text)
    # Native TOML (pytest 9) accepts a number only for the type float, which old versions lack.
    has_native_toml = getattr(pytest, "version_tuple", (6,)) >= (9,)
    kind: Any = "float" if has_native_toml else None
    parser.addini("triad_heartbeat", text, kind, default=None)


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker, and note where the developer's own state is."""
    _read_heartbeat_s(config)  # report a wrong value before any test runs
    vars(config)["fakeserver_state"] = _locate_state()  # pytest 6 has no stash
    config.addinivalue_line(
        "markers",
        "triad(features={...}, ...): configure the triad fixture with fakeserver.FakeTriad"
        " arguments",
    )


@pytest.hookimpl(hookwrapper=True)  # pytest before version 8 supports only this form
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, Any, None]:
    """Add the triad's journal, and any stall of the machine, to the report of a failed test."""
    outcome = yield
    report = outcome.get_result()
    triad: Any = getattr(item, "funcargs", {}).get("triad")
    if report.failed and call.when == "call" and type(triad).__module__ == "fakeserver.triad":
        report.sections.append(("Journal of the triad", str(triad.journal)))
    if report.failed and (watchers := vars(item).get("fakeserver_watchers")):
        leftovers, explain_stall = watchers
        leftovers.note_failure()
        if advice := explain_stall():
            # A section of the traceback is also in JUnit files, and shown with --show-capture=no.
            if hasattr(report.longrepr, "addsection"):
                report.longrepr.addsection("Stall", advice)
            else:
                report.sections.append(("Stall", advice))
    if call.when == "teardown":
        vars(item).pop("fakeserver_watchers", None)
        if restore := vars(item).pop("fakeserver_restore", None):
            restore()
