"""The pytest plugin: fixtures ``triad``, ``triad_ini`` and ``local_license``, marker ``triad``.

See docs/howto/test-your-application.md. pytest loads this module in every session of an environment
with palclient, so it imports other modules only when a test needs a triad.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from fakeserver.local_licenses import LocalLicenses
    from fakeserver.triad import FakeTriad

# Triads that a session keeps for later tests, one for each choice of settings. Each one
# is three processes.
CACHE_LIMIT = 3

NOT_REUSABLE = frozenset({"license_file", "options_file", "ports", "start", "state_dir"})
"""Settings that make a triad unusable for other tests.

Other tests may need the same port or folder, or the file may change.
"""

STATE_VARIABLE = "WIN_PD_OVERRIDE_LOCAL_APPDATA" if os.name == "nt" else "XDG_STATE_HOME"
"""With this, platformdirs moves the user's state folder, which has the borrowed seats."""


class TriadCache:
    """The triads of a session. Under pytest-xdist, each worker has its own."""

    def __init__(self) -> None:
        # By their settings; that of the latest test is last.
        self._triads: dict[str, FakeTriad] = {}

    def fresh(self, settings: dict[str, Any]) -> FakeTriad:
        """Return a serving triad in its initial state. Raises what ``FakeTriad`` raises."""
        key = repr(sorted(settings.items()))
        triad = self._triads.pop(key, None)
        if triad is None or not _is_reset(triad):
            triad = started(settings)
        self._triads[key] = triad
        while len(self._triads) > CACHE_LIMIT:
            self._triads.pop(next(iter(self._triads))).close()
        return triad

    def close(self) -> None:
        """Stop all triads."""
        while self._triads:
            self._triads.popitem()[1].close()


def started(settings: dict[str, Any]) -> FakeTriad:
    """Start a triad. Wait until it serves, unless ``start`` names fewer than two nodes."""
    from fakeserver.triad import FakeTriad

    with ExitStack() as stack:
        triad = stack.enter_context(FakeTriad(**settings))
        if sum(node.is_running for node in triad.nodes) > 1:
            triad.wait_until_serving(timeout=15.0)  # twenty may start at once on a small machine
        stack.pop_all()
    return triad


def _is_reset(triad: FakeTriad) -> bool:
    """Reset a triad. Return False if that fails, because a test has closed or broken it."""
    from fakeserver.model.errors import FakeTriadError

    if triad.is_open:
        try:
            triad.reset()
        except FakeTriadError:
            triad.close()
    return triad.is_open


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
            patch.setenv(STATE_VARIABLE, str(tmp_path_factory.mktemp("state")))
        yield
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
    """A serving fake triad in its initial state: no seat taken, no faults.

    The marker ``triad`` sets its features. The seats that the developer has borrowed are not seen.
    """
    settings = settings_of(request.node)
    if settings.keys() & NOT_REUSABLE:
        triad = started(settings)
        yield triad
        triad.close()
    else:
        yield _triad_cache.fresh(settings)


@pytest.fixture
def triad_ini(triad: FakeTriad, tmp_path: Path) -> Path:
    """The path of an INI file whose SERVERNAME is the ``triad`` of this test."""
    return triad.write_ini(tmp_path / "Palisade_NetworkClient.ini")


@pytest.fixture
def local_license(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
    _own_state: None,
) -> LocalLicenses:
    """A publisher of local licenses and trials. No trial of this test has begun.

    If the test also has a signed ``triad``, this is the publisher that has licensed it.
    """
    from fakeserver.local_licenses import LocalLicenses

    is_signed = "triad" in request.fixturenames and settings_of(request.node).get("signed")
    used = request.getfixturevalue("triad") if is_signed else None
    launcher = getattr(used, "_launcher", None)
    publisher = None if launcher is None else launcher.credentials.publisher
    return LocalLicenses(tmp_path_factory.mktemp("local"), monkeypatch.setattr, publisher)


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker, and note where the developer's own state is."""
    vars(config)["fakeserver_state"] = _locate_state()  # pytest 6 has no stash
    config.addinivalue_line(
        "markers",
        "triad(features={...}, ...): the arguments of fakeserver.FakeTriad for the fixture triad of"
        " this test",
    )


@pytest.hookimpl(hookwrapper=True)  # pytest before version 8 supports only this form
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, Any, None]:
    """Add the triad's journal to the report of a failed test."""
    outcome = yield
    report = outcome.get_result()
    triad: Any = getattr(item, "funcargs", {}).get("triad")
    if report.failed and call.when == "call" and type(triad).__module__ == "fakeserver.triad":
        report.sections.append(("Journal of the triad", str(triad.journal)))
