"""Test the pytest plugin: a fresh triad for each test without restarting processes.

Also runs the example of the page that documents it.
"""

from __future__ import annotations

import json
import re
import socket
import subprocess
import sys
import threading
import tomllib
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib import metadata
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import pytest_palclient
from fakeserver import FakeTriad
from fakeserver.fixtures.cache import CACHE_LIMIT, MAX_RETIRED_TRIADS, TriadCache
from palclient import Client
from pytest_palclient import settings_of
from tests.support.fake_requests import count_seats_in_use, request_checkout
from tests.support.processes.children import PythonProcess, pytest_basetemp_option, wait_until
from tests.support.releases import home_environment

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs" / "howto" / "test-your-application.md"
LIMIT_S = 50.0

IMPORT_AND_LOOK = """
import json, sys
sys.path.insert(0, sys.argv[1])
import pytest
before = set(sys.modules)
import pytest_palclient
print(json.dumps(sorted(set(sys.modules) - before)))
"""

FAILING = """
import palclient, pytest

@pytest.mark.triad(features={"X": 1})
def test_that_fails(triad):
    triad.tertiary.pause()
    palclient.checkout("X", servers=triad.servername)
    assert triad.usage()["features"] == []

@pytest.mark.triad({"X": 1})
def test_with_a_wrong_marker(triad):
    pass
"""


@pytest.fixture
def cache() -> Iterator[TriadCache]:
    """The triads of a session."""
    cache = TriadCache()
    yield cache
    cache.close()


def run_suite(
    folder: Path,
    *options: str,
    limit_s: float = LIMIT_S,
    plugins: tuple[str, ...] = ("fakeserver",),
    **variables: str,
) -> subprocess.CompletedProcess[str]:
    """Run pytest in a folder with our plugin only, found by its entry point."""
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        *(f"-p{name}" for name in plugins),
        "-p",
        "no:cacheprovider",
        "--rootdir",
        str(folder),
        pytest_basetemp_option(folder),
        *options,
    ]
    environment = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT), "PATH": ""}
    return subprocess.run(
        command,
        cwd=folder,
        env=environment | variables,
        capture_output=True,
        text=True,
        timeout=limit_s,
        check=False,
    )


# --- what it costs, and how it is found -----------------------------------------------------------


def test_importing_the_plugin_loads_nothing_heavy() -> None:
    """Each session loads the plugin, so its import must be cheap."""
    done = subprocess.run(
        [sys.executable, "-c", IMPORT_AND_LOOK, str(ROOT)],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert done.returncode == 0
    assert done.stderr == ""
    assert json.loads(done.stdout) == ["pytest_palclient"]


def test_pytest_finds_the_plugin_by_its_entry_point() -> None:
    """The entry point ``pytest11``."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert project["entry-points"]["pytest11"] == {"fakeserver": pytest_palclient.__name__}
    (found,) = metadata.entry_points(group="pytest11", name="fakeserver")
    assert found.load() is pytest_palclient


# --- a fresh triad for each test ------------------------------------------------------------------


@pytest.mark.real
@pytest.mark.triad(features={"X": 2})
def test_a_test_gets_a_serving_triad_and_an_ini_file(triad: FakeTriad, triad_ini: Path) -> None:
    """Use the fixtures in this session."""
    assert triad.primary.is_master
    assert triad_ini.read_text(encoding="ascii") == f"[Network]\nSERVERNAME={triad.servername}\n"
    assert triad.usage()["features"][0]["total"] == 2


@pytest.mark.real
def test_the_next_test_gets_a_reset_triad(cache: TriadCache) -> None:
    """Each test gets fresh state without a restart of processes."""
    settings: dict[str, Any] = {"features": {"X": 2}}
    triad = cache.fresh(settings)
    pids = [node.pid for node in triad.nodes]
    assert request_checkout(triad.primary, str(uuid.uuid4()))[0] == 201
    triad.tertiary.pause()
    triad.primary.refuse()
    assert cache.fresh(settings) is triad
    assert [node.pid for node in triad.nodes] == pids
    assert triad.primary.is_master
    assert count_seats_in_use(triad) == 0
    assert [node.faults for node in triad.nodes] == [(), (), ()]
    triad.primary.kill()
    assert cache.fresh(settings) is triad
    assert [node.state for node in triad.nodes] == ["master", "standby", "standby"]


@pytest.mark.real
@pytest.mark.slow
def test_a_closed_triad_is_replaced_and_the_cache_is_bounded(cache: TriadCache) -> None:
    """The cache is bounded; the next test gets a triad even if one was closed."""
    first = cache.fresh({"features": {"X": 1}})
    first.close()
    triads = [cache.fresh({"features": {"X": seats}}) for seats in range(1, CACHE_LIMIT + 2)]
    assert triads[0] is not first
    assert [triad.is_open for triad in triads] == [False] + [True] * CACHE_LIMIT
    cache.close()
    assert not any(triad.is_open for triad in triads)


def test_the_closest_marker_wins() -> None:
    """docs/howto/test-your-application.md."""
    near, far = (
        pytest.mark.triad(features={"X": 1}),
        pytest.mark.triad(features={"Y": 2}, heartbeat_s=0.2),
    )
    item: Any = SimpleNamespace(nodeid="test_x", iter_markers=lambda _name: [near.mark, far.mark])
    assert settings_of(item) == {"features": {"X": 1}, "heartbeat_s": 0.2}


# --- suites of others -----------------------------------------------------------------------------


@pytest.mark.real
def test_the_suite_on_the_page_passes(tmp_path: Path) -> None:
    """Run the example suite of docs/howto/test-your-application.md as its author would."""
    files = re.findall(
        r'^```py\n("""(\w+\.py): .*?)^```$',
        PAGE.read_text(encoding="utf-8"),
        flags=re.MULTILINE | re.DOTALL,
    )
    assert [name for _, name in files] == [
        "valuation.py",
        "test_valuation.py",
        "licensing.py",
        "test_licensing.py",
    ]
    for content, name in files:
        (tmp_path / name).write_text(content, encoding="utf-8")
    done = run_suite(tmp_path, "-W", "error")
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"^7 passed in ", done.stdout, flags=re.MULTILINE), done.stdout


@pytest.mark.real
def test_the_report_of_a_failed_test_includes_the_triads_log(tmp_path: Path) -> None:
    """Follow docs/howto/test-your-application.md; an invalid marker is an error, not a default."""
    (tmp_path / "test_it.py").write_text(FAILING, encoding="utf-8")
    done = run_suite(tmp_path)
    assert done.returncode == 1, done.stdout + done.stderr
    journal = done.stdout.partition("Journal of the triad")[2]
    assert re.search(r"primary +serving term=\d+ ", journal), done.stdout
    assert re.search(r"tertiary +paused", journal), done.stdout
    assert re.search(r"primary +OUT feature=X count=1 ", journal), done.stdout
    assert "only accepts keyword arguments" in done.stdout
    assert "1 failed, 1 error" in done.stdout


SIDE_BY_SIDE = """
import os, time
from pathlib import Path
import pytest
from palclient import Client

MEETING = Path(__file__).parent / "met"

@pytest.mark.triad(features={"X": 1}, heartbeat_s=1.0)
@pytest.mark.parametrize("number", range(20))
def test_one_of_twenty(triad, number):
    with Client(triad.servername, timeout=60.0) as client, client.checkout("X") as lease:
        MEETING.mkdir(exist_ok=True)
        (MEETING / os.environ["PYTEST_XDIST_WORKER"]).touch()
        until = time.monotonic() + 60.0
        while len(list(MEETING.iterdir())) < 20:
            assert time.monotonic() < until, "twenty triads are not there at once"
            time.sleep(0.05)
        triad.primary.kill()
        triad.wait_for_master(timeout=60.0)
        assert client.usage()[0].in_use == 1
        assert lease.valid
"""


@pytest.mark.real
@pytest.mark.slow
def test_twenty_triads_serve_side_by_side(tmp_path: Path) -> None:
    """Under pytest-xdist, each triad loses its master."""
    (tmp_path / "test_it.py").write_text(SIDE_BY_SIDE, encoding="utf-8")
    done = run_suite(
        tmp_path, "-p", "xdist", "-n", "20", "--dist", "load", "--maxschedchunk", "1", limit_s=240.0
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "20 passed" in done.stdout


AWAY = """
import palclient, pytest

def test_before():
    assert len(palclient.Client().borrowed()) == 1

@pytest.mark.triad(features={"X": 1})
def test_without_servers(triad):
    assert palclient.Client().borrowed() == ()
    with pytest.raises(palclient.NoServerReachable):
        palclient.checkout("X", servers="1@127.0.0.1", timeout=0)
    palclient.Client(triad.servername).borrow("X", for_s=600)

test_after = test_before
"""


@pytest.mark.real
def test_the_borrowed_seats_of_the_developer_are_left_alone(tmp_path, monkeypatch, cache):
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    with Client(cache.fresh({"features": {"X": 1}}).servername) as client:
        client.borrow("X", for_s=600)
    (tmp_path / "test_it.py").write_text(AWAY, encoding="utf-8")
    done = run_suite(tmp_path, **home_environment(tmp_path))
    assert "3 passed" in done.stdout, done.stdout


# --- loading --------------------------------------------------------------------------------------

USES_TRIAD = """
import pytest

@pytest.mark.triad(features={"X": 1}, in_process=True)
def test_it(triad, triad_ini):
    assert triad.ttl_s > 10
"""
OLD_MODULE = "fakeserver.pytest_plugin"


@pytest.mark.real
@pytest.mark.parametrize(
    "plugins, in_conftest",
    [
        ((OLD_MODULE,), []),
        ((OLD_MODULE, "fakeserver"), []),
        (("no:fakeserver", OLD_MODULE), []),
        ((), [OLD_MODULE]),
        (("palclient.pytest_plugin",), [OLD_MODULE]),
        (("fakeserver",), ["palclient.pytest_plugin", "pytest_palclient"]),
        (("fakeserver",), [OLD_MODULE, "fakeserver"]),
    ],
)
def test_the_old_module_still_loads_the_plugin(tmp_path, plugins, in_conftest):
    (tmp_path / "conftest.py").write_text(f"pytest_plugins = {in_conftest}")
    (tmp_path / "test_it.py").write_text(USES_TRIAD)
    done = run_suite(tmp_path, "-Werror", "--triad-heartbeat=2", plugins=plugins)
    assert "1 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.real
@pytest.mark.parametrize("folder", [".", "tests"])
def test_a_project_may_have_its_own_fakeserver(tmp_path, folder):
    (tmp_path / "tests").mkdir()
    (tmp_path / folder / "fakeserver.py").write_text("Server = 1")
    (tmp_path / "tests" / "test_it.py").write_text(
        f"from fakeserver import Server\ndef test_own(): assert Server\n{USES_TRIAD}"
    )
    done = run_suite(tmp_path)
    assert "1 passed, 1 error" in done.stdout, done.stdout + done.stderr
    assert "fakeserver.py shadows the fakeserver package" in done.stdout


STUBBED = "import palclient\ndef test_stub(): assert palclient.IS_STUB\n"


@pytest.mark.real
@pytest.mark.parametrize(
    "name, content, plugin",
    [
        ("pytest.ini", "[pytest]\npythonpath = stubs", "fakeserver"),
        ("conftest.py", "import sys; sys.path.insert(0, 'stubs')", OLD_MODULE),
        (
            "conftest.py",
            "import sys, unittest.mock as m; sys.modules.setdefault('palclient', m.MagicMock())",
            "fakeserver",
        ),
    ],
)
def test_a_project_may_replace_palclient_with_a_stub(tmp_path, name, content, plugin):
    (tmp_path / "stubs").mkdir()
    (tmp_path / "stubs" / "palclient.py").write_text("IS_STUB = True")
    (tmp_path / name).write_text(content)
    (tmp_path / "test_it.py").write_text(STUBBED + USES_TRIAD)
    done = run_suite(tmp_path, plugins=(plugin,))
    assert "1 passed, 1 error" in done.stdout, done.stdout + done.stderr
    assert "shadows the palclient package" in done.stdout


SHELL = {
    "PALCLIENT_SERVERNAME": "1@127.0.0.1",
    "PALCLIENT_INI": "shell.ini",
    "PALCLIENT_TLS": "yes",
    "PALCLIENT_ACCESS_KEY": "shared",
}
SEES_SHELL = """
import os, palclient, pytest

@pytest.fixture
def servers(monkeypatch, triad_ini):
    monkeypatch.setenv("PALCLIENT_INI", str(triad_ini))

@pytest.mark.triad(features={"X": 1}, in_process=True, access_key="shared", heartbeat_s=2)
def test_with_triad(servers, triad):
    assert os.environ["PALCLIENT_PROXY"] == "system"
    assert os.environ["PALCLIENT_ACCESS_KEY"] == "shared"
    with palclient.checkout("X"):
        assert triad.usage()["features"][0]["in_use"] == 1

def test_without_triad():
    assert os.environ["PALCLIENT_SERVERNAME"] == "1@127.0.0.1"
    assert os.environ["PALCLIENT_INI"] == "shell.ini"
"""


@pytest.mark.real
@pytest.mark.parametrize(
    "options, in_conftest",
    [
        (["-pfakeserver"], []),
        (["-pfakeserver", "-pxdist", "-n1"], []),
        pytest.param([], [OLD_MODULE], marks=pytest.mark.skipif("sys.platform != 'linux'")),
    ],
)
def test_the_triad_hides_the_shells_settings_but_not_the_projects(tmp_path, options, in_conftest):
    (tmp_path / "conftest.py").write_text(
        f"import os\nos.environ['PALCLIENT_PROXY'] = 'system'\npytest_plugins = {in_conftest}"
    )
    (tmp_path / "test_it.py").write_text(SEES_SHELL)
    done = run_suite(tmp_path, *options, plugins=(), **SHELL)
    assert "2 passed" in done.stdout, done.stdout + done.stderr


WRITES_SHELL_INI = """
import os, palclient, pytest

@pytest.mark.triad(features={"X": 1}, in_process=True, heartbeat_s=2)
@pytest.mark.parametrize("state", ["missing", "left over"])
def test_restored(triad, triad_ini, state):
    assert "PALCLIENT_INI" not in os.environ
    ini = triad.write_ini("ci.ini")
    with palclient.checkout("X"):
        assert triad.usage()["features"][0]["in_use"] == 1
    ini.write_text("[License]\\nSERVERNAME=1@127.0.0.1")

@pytest.mark.triad(features={"X": 1}, in_process=True, heartbeat_s=2)
def test_own_value_stays(triad, monkeypatch):
    monkeypatch.setenv("PALCLIENT_INI", "own.ini")
    triad.write_ini("ci.ini")
    assert os.environ["PALCLIENT_INI"] == "own.ini"
"""


@pytest.mark.real
def test_write_ini_restores_hidden_ini_variable(tmp_path):
    (tmp_path / "test_it.py").write_text(WRITES_SHELL_INI)
    result = run_suite(tmp_path, "-pfakeserver", plugins=(), PALCLIENT_INI=str(tmp_path / "ci.ini"))
    assert "3 passed" in result.stdout, result.stdout + result.stderr


# --- isolation ------------------------------------------------------------------------------------

ONE_SEAT = {"features": {"X": 1}, "heartbeat_s": 10.0}
WORKER = """
import palclient
lease = palclient.checkout("X", servers=input(), timeout=45)
print("holding", flush=True)
input()
lease.checkin()
print("done", flush=True)
input()
"""
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="lists processes through /proc")


@pytest.mark.real
def test_a_leaked_lease_is_checked_in_and_nothing_else_is_touched(cache):
    other = cache.fresh(ONE_SEAT | {"in_process": True})
    with Client(other.servername) as elsewhere:
        with cache.use(ONE_SEAT, 1.0) as test:
            client = Client(test.triad.servername)
            leaked, unrelated = client.checkout("X"), elsewhere.checkout("X")
        with client:
            assert leaked.valid is False
            assert unrelated.valid is True
            assert cache.fresh(ONE_SEAT) is test.triad
            client.checkout("X").checkin()


@pytest.mark.real
def test_a_queued_request_stays_with_its_own_triad(cache):
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        pool.submit(int).result()  # the thread is older than the test
        with cache.use(ONE_SEAT, 1.0) as test:
            test.triad.fill("X")
            client = stack.enter_context(Client(test.triad.servername))
            events = []
            request = pool.submit(client.checkout, "X", wait=None, on_event=events.append)
            wait_until(lambda: bool(events), "the request is queued")
        assert not request.done()
        assert cache.fresh(ONE_SEAT).servername != test.triad.servername


@linux_only
@pytest.mark.real
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_child_that_has_not_connected_yet_prevents_reuse_while_it_runs(cache, is_stopped):
    with cache.use(ONE_SEAT, 1.0) as test:
        child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, env={})
    with child:
        if is_stopped:
            child.communicate(timeout=LIMIT_S)
        assert (cache.fresh(ONE_SEAT) is test.triad) is is_stopped
        assert (child.poll() is not None) is is_stopped


@pytest.mark.real
@pytest.mark.parametrize("checks_in", [False, True])
def test_an_older_process_prevents_reuse_unless_it_has_checked_in(cache, checks_in):
    with PythonProcess(WORKER) as worker:
        with cache.use(ONE_SEAT, 1.0) as test:
            worker.send_line(test.triad.servername)
            worker.wait_for_line("holding")
            if checks_in:
                worker.send_line()
            last = "IN" if checks_in else "OUT"
            wait_until(lambda: test.triad.report()[-1]["event"] == last, "it is logged")
            for node in test.triad.nodes:
                node.kill()
        assert (cache.fresh(ONE_SEAT) is test.triad) is checks_in


@linux_only
@pytest.mark.real
def test_retired_triads_are_bounded_and_keep_their_ports(cache):
    triads, finished = [], threading.Event()
    for _ in range(MAX_RETIRED_TRIADS + 2):
        with cache.use(ONE_SEAT | {"in_process": True}, 1.0) as test:
            threading.Thread(target=finished.wait, args=(LIMIT_S,), daemon=True).start()
            triads.append(test.triad)
    finished.set()
    assert [triad.is_open for triad in triads] == [False] + [True] * (MAX_RETIRED_TRIADS + 1)
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind((triads[0].primary.host, triads[0].primary.port))


# --- slow machines --------------------------------------------------------------------------------

SCALED = """
import itertools, pytest
from fakeserver import NotServing

def check_wait(triad, monkeypatch, expected, *timeout):
    monkeypatch.setattr("fakeserver.triad.now_s", itertools.count(0, 1000).__next__)
    with pytest.raises(NotServing, match=f"after {expected} s"):
        triad.wait_for_master(*timeout)

pytestmark = pytest.mark.triad(features={"X": 1}, start=())

def test_option(triad, monkeypatch):
    assert triad.ttl_s > 10
    check_wait(triad, monkeypatch, 100)
    check_wait(triad, monkeypatch, 5, 5.0)

@pytest.mark.triad(ttl_s=2)
def test_marker(triad, monkeypatch):
    assert triad.ttl_s == 2
    check_wait(triad, monkeypatch, 5)
"""
STALLING = """
import pytest
from fakeserver.fixtures import stalls

pytestmark = pytest.mark.triad(features={"X": 1}, start=())

def test_without_stall(triad):
    assert False

def test_with_stall(triad, monkeypatch):
    monkeypatch.setattr(stalls, "now_s", lambda real=stalls.now_s: real() + 1000)
    assert False
"""


@pytest.mark.real
def test_the_heartbeat_option_scales_the_defaults_unless_a_marker_sets_the_timing(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\ntriad_heartbeat = 2\n")
    (tmp_path / "test_it.py").write_text(SCALED)
    done = run_suite(tmp_path)
    assert "2 passed" in done.stdout, done.stdout + done.stderr
    done = run_suite(tmp_path, "--triad-heartbeat=nan")
    assert "--triad-heartbeat must be a number of seconds above 0, got 'nan'" in done.stderr


@pytest.mark.real
def test_only_a_failure_after_a_stall_names_the_option(tmp_path):
    (tmp_path / "test_it.py").write_text(STALLING)
    done = run_suite(tmp_path, "--triad-heartbeat=20", "--show-capture=no")
    before, _, after = done.stdout.partition("_ test_with_stall _")
    assert "stalled" not in before
    assert re.search(r"stalled for .*\n.*--triad-heartbeat", after), done.stdout
