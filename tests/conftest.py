"""Distribute the fast suite over the processor cores, and keep its tests independent."""

from __future__ import annotations

import gc
import os
import shutil
import tempfile
import time
from collections.abc import Generator, Iterator
from pathlib import Path
from signal import SIG_IGN, SIGINT, Signals, default_int_handler, getsignal, signal

import certifi
import pytest

from fakeserver.pytest_plugin import TriadCache
from tests.support.cpus import count_workers
from tests.support.midnight import pause_before_test_s

# The tests start hundreds of programs, and each would compile palclient again without bytecode.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

WAITING = 1 if os.environ.get("CI") else 3
"""Number of workers beyond the number of cores; tests with processes wait half of the time.

CI has fewer: on its shared machines they would starve the heartbeats of the fake triads.
"""

YOUNG_OBJECTS = 20_000
"""New objects between two garbage collections; Python's default is 700 or 2,000."""

HOME_VARIABLES = ("HOME", "USERPROFILE")
WINDOWS_FOLDERS = {"APPDATA": "AppData/Roaming", "LOCAL_APPDATA": "AppData/Local"}
XDG_VARIABLES = ("XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME")

HAS_FAILED = pytest.StashKey[bool]()
HOME = pytest.StashKey[Path]()


@pytest.hookimpl(optionalhook=True)  # `make test-clusters` has no xdist
def pytest_xdist_auto_num_workers() -> int:
    """Return the number of workers for ``-n auto``."""
    return count_workers(WAITING)


@pytest.hookimpl(wrapper=True, tryfirst=True)  # outside the test's timeout
def pytest_runtest_protocol() -> Generator[None, object, object]:
    """Delay a test that would start just before midnight."""
    time.sleep(pause_before_test_s(time.time()))
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exempt the collected tests from garbage collection.

    They stay until the end, and each full collection would look at all of them again.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS)
        gc.enable()


def _leave_home(config: pytest.Config) -> None:
    """Give this process and its children an empty home, in place of the developer's."""
    folder = tempfile.TemporaryDirectory(prefix="palclient-home-", ignore_cleanup_errors=True)
    config.stash[HOME] = Path(folder.name)
    patch = pytest.MonkeyPatch()
    config.add_cleanup(folder.cleanup)
    config.add_cleanup(patch.undo)
    # Without its `safe.directory`, git refuses a repository that another user owns.
    if "GIT_CONFIG_GLOBAL" not in os.environ:
        patch.setenv("GIT_CONFIG_GLOBAL", os.path.expanduser("~/.gitconfig"))  # noqa: PTH111
    for name in HOME_VARIABLES:
        patch.setenv(name, folder.name)
    for name in XDG_VARIABLES:
        patch.delenv(name, raising=False)
    if os.name == "nt":
        for name, part in WINDOWS_FOLDERS.items():
            (path := Path(folder.name, part)).mkdir(parents=True)
            patch.setenv(name.replace("_", ""), str(path))
            patch.setenv(f"WIN_PD_OVERRIDE_{name}", str(path))  # platformdirs reads only this


# First: the plugin of fakeserver notes the home now, and takes any later one for a test's own.
@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Make the results independent of the developer's files and of the machine's load."""
    _leave_home(config)
    # `make test-clusters` has no hypothesis.
    if config.pluginmanager.hasplugin("hypothesispytest"):
        from hypothesis import HealthCheck, settings

        slow = [HealthCheck.too_slow]
        # Every run tries the same examples. --hypothesis-seed=N selects others.
        is_fixed = config.getoption("--hypothesis-seed") is None
        settings.register_profile(
            "untimed",
            deadline=None,
            suppress_health_check=slow,
            derandomize=is_fixed,
            database=None,
        )
        settings.load_profile("untimed")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None, None, None]:
    """Fail the test that leaves a handler for Ctrl-C, instead of a later test of its worker."""
    before = getsignal(SIGINT)
    try:
        yield
    finally:
        after = signal(SIGINT, before)
    assert after is before, "The handler of SIGINT was not restored."


@pytest.fixture(scope="session", autouse=True)
def _one_authority() -> Iterator[None]:
    """Save each TLS client 0.1 s for the system's authorities. httpx refuses an empty file."""
    first = certifi.contents().partition("-----END CERTIFICATE-----")[:2]
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        Path(folder).chmod(0o755)  # some tests become another user
        (path := Path(folder, "one.pem")).write_text("".join(first), "ascii")
        patch.setenv("SSL_CERT_FILE", str(path))
        yield


@pytest.fixture(scope="session", autouse=True)
def _default_signals_for_children() -> None:
    """Undo what nohup and background jobs ignore: children inherit that, but no handler."""
    for number in Signals:
        if number.name in {"SIGHUP", "SIGINT", "SIGQUIT"} and getsignal(number) is SIG_IGN:
            signal(number, default_int_handler if number is SIGINT else lambda *_: None)


def pytest_exception_interact(node: pytest.Item, report: pytest.TestReport) -> None:
    """Note a failure for the teardown."""
    if report.when == "call":
        node.stash[HAS_FAILED] = True


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, None, None]:
    """End the shared fixtures after a failure, which may have left seats or faults in a triad."""
    is_clean = False
    try:
        yield
        is_clean = HAS_FAILED not in item.stash
    finally:
        if not is_clean:
            # As after the last test; pytest has no public call for it.
            item.session._setupstate.teardown_exact(None)


@pytest.fixture(scope="module", autouse=True)
def _collect_garbage() -> Iterator[None]:
    """Report an unclosed socket or file in the module that left it, not in a later one."""
    yield
    gc.collect()
    # What is left are imports and caches. With the syntax trees of one module's tests among them,
    # each later collection would take half a second.
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def _no_files_of_earlier_modules(pytestconfig: pytest.Config) -> None:
    """Delete palclient's folders in the home that the tests of one worker share.

    Each checkout reads the loans there, and chance decides which modules a worker has run before.
    """
    home = pytestconfig.stash[HOME]
    for folder in [*home.glob("*/palclient"), *home.glob("*/*/palclient")]:
        shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(scope="module")
def _triad_cache() -> Iterator[TriadCache]:
    """Keep the triads of the plugin for one module instead of the session.

    An idle triad sends heartbeats, which take about 5% of a core. Few modules use the plugin.
    """
    cache = TriadCache()
    yield cache
    cache.close()


@pytest.fixture
def child_tmpdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let pytest delete the temporary files of child processes; a killed one cannot."""
    # `tempfile` reads the variable once, and this process must keep its folder.
    tempfile.gettempdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start with the longest tests, so that short ones fill the gaps at the end.

    First come tests with a longer timeout, then tests that start processes, then the other
    integration tests, which wait for sockets.
    """
    items.sort(key=_shortness)


def _shortness(item: pytest.Item) -> tuple[float, bool, bool]:
    limit = item.get_closest_marker("timeout")
    is_unit_test = "/integration/" not in item.nodeid
    return (-limit.args[0] if limit else 0.0, item.get_closest_marker("real") is None, is_unit_test)
