"""A server that is a container's init process inherits the processes that etcd leaves behind."""

import ctypes
import os
import signal
import sys
from dataclasses import replace

import pytest

from palclient.platforms.processes import start_dependent
from palserver.triad.managed_etcd import supervisor
from tests.support.processes.children import wait_until
from tests.support.simulated.etcd_supervisor import SupervisorHarness

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's subreapers")

PR_SET_CHILD_SUBREAPER = 36


@pytest.fixture
def as_init_process(monkeypatch):
    """Inherit orphans as PID 1 does, which needs no privileges."""
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
    monkeypatch.setattr(os, "getpid", lambda: 1)
    yield
    prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


@pytest.mark.usefixtures("as_init_process")
@pytest.mark.parametrize(
    "last_line", ["exec sleep 60", "sleep 60 & sleep 60 & wait"], ids=["program", "wrapper"]
)
def test_killed_member_leaves_no_zombie(tmp_path, virtual_loop, monkeypatch, last_line):
    etcd = SupervisorHarness(tmp_path, virtual_loop, monkeypatch)
    monkeypatch.setattr(supervisor, "start_dependent", start_dependent)
    pid_file = tmp_path / "pid"
    program = tmp_path / "etcd.sh"
    program.write_text(f"#!/bin/sh\necho $$ > '{pid_file}'\n{last_line}\n")
    program.chmod(0o700)
    etcd.settings = replace(etcd.settings, etcd_program=program)
    etcd.start()
    try:
        wait_until(lambda: pid_file.exists() and pid_file.read_text(), "the member starts")
        pid = int(pid_file.read_text())
        os.kill(pid, signal.SIGKILL)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        etcd.loop.advance(supervisor.POLL_INTERVAL_S)
        assert "exited with status -9" in etcd.warning
    finally:
        etcd.stop()
    # A process group exists for as long as it contains a zombie.
    with pytest.raises(ProcessLookupError):
        os.killpg(pid, 0)
