"""The fake triad works, and its waits end, while an application's tests freeze the time."""

import runpy
import shutil
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fakeserver import FakeTriad, FakeTriadError, NotServing
from fakeserver.backends import subprocess_node
from palclient.platforms import clock, files
from tests.support.processes.children import clean_environment

LIMIT_S = 20.0


@pytest.fixture
def _frozen(monkeypatch):
    """Stop ``time.monotonic`` as freezegun does, without its search through all modules."""
    monkeypatch.setattr(time, "monotonic", lambda: 2e9)


@pytest.mark.usefixtures("_frozen")
def test_nodes_in_this_process_elect_a_master_and_waits_time_out():
    with FakeTriad(in_process=True, heartbeat_s=0.1) as triad:
        triad.wait_for_master(LIMIT_S)
        triad.primary.kill()
        assert triad.wait_for_master(LIMIT_S) is triad.secondary
        with pytest.raises(FakeTriadError, match="still running"):
            triad.secondary.wait_down(0.01)
        triad.secondary.kill()
        with pytest.raises(NotServing):
            triad.wait_for_master(0.01)


@pytest.mark.usefixtures("_frozen")
def test_a_process_that_does_not_stop_is_killed(monkeypatch):
    monkeypatch.setattr(subprocess_node, "STOP_TIMEOUT_S", 0.0)
    settings = SimpleNamespace(role="primary", failover_s=0.01)
    node = subprocess_node.SubprocessNode(settings, None, spawner=None, reaper=None)
    node._process = process = Mock(**{"poll.side_effect": [None] * 100})
    with pytest.raises(FakeTriadError, match=r"did not stop .* was killed"):
        node.stop()
    process.kill.assert_called_once()


@pytest.mark.usefixtures("_frozen")
def test_the_waits_for_a_locked_file_end(monkeypatch):
    answers = iter([False] * 100)  # a wait that does not end runs out of answers
    monkeypatch.setattr(files, "try_lock", lambda *_, **__: next(answers))
    with files.best_effort_lock(None, 0.01):
        assert files.wait_for_shared_lock(None, 0.01) is False


@pytest.mark.parametrize("is_frozen_at_import", [False, True])
def test_the_clock_of_windows_is_out_of_freezegun_s_reach(monkeypatch, is_frozen_at_import):
    real = time.monotonic
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        if is_frozen_at_import:
            patch.setitem(sys.modules, "freezegun.api", SimpleNamespace(real_monotonic=real))
            patch.setattr(time, "monotonic", lambda: 2e9)
        names = runpy.run_path(clock.__file__)
    assert real() <= names["monotonic"]() <= real()
    # freezegun replaces each attribute of a module that is the real function.
    assert real not in names.values()


@pytest.mark.long
@pytest.mark.real
@pytest.mark.parametrize("freezer", ["freezegun", "time-machine"])
def test_an_application_s_tests_pass_with(freezer, tmp_path):
    for module in ("freezegun", "time_machine"):
        pytest.importorskip(module)  # Wine's environment has neither
    shutil.copy(Path(__file__).with_name("frozen_suite.py"), tmp_path / "test_application.py")
    state = dict.fromkeys(["XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"], str(tmp_path))
    plugins = ["-p", "fakeserver.pytest_plugin", "-p", "pytest_timeout", "--timeout", "60"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-xq", *plugins, "--basetemp", "temporary"],
        check=False,
        cwd=tmp_path,
        env=clean_environment({"FREEZER": freezer, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **state}),
        capture_output=True,
        text=True,
        timeout=170,
    )
    assert done.returncode == 0, done.stdout + done.stderr
