"""A PyQt5 application that runs from the installed wheel, with three servers on etcd."""

import json
import signal
from importlib.util import find_spec

import pytest

from tests.support.etcd.cluster import ETCD
from tests.support.etcd.managed_triad import ManagedEtcdTriad, wait_until_healthy
from tests.support.fixtures.wheel_install import install_wheel
from tests.support.processes.children import PythonProcess
from tests.system.gui.programs import PYQT5, QT_WATCHER, DialogDriver

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(420),
    pytest.mark.skipif(not ETCD, reason="needs etcd: make test-gui"),
]

# PythonProcess starts this environment's Python, which then execs the installation's.
EXEC_PROGRAM = "import os, sys; os.execv(sys.argv[1], sys.argv[1:])"
APPLICATION = f"""{QT_WATCHER.replace("BINDING", "PyQt5")}
import palclient
from palclient.qt import LeaseMonitor

assert palclient.__file__.startswith(sys.prefix)
palclient.install_signal_handlers()
lease = acquire(window, **arguments)
first_term = lease.term
first_grant = lease.grant.seq
losses = []
monitor = LeaseMonitor(lease)
monitor.lost.connect(losses.append)
timer.timeout.connect(lambda: report_and_run_commands(texts=[]))
print("master", lease.master.port, flush=True)
application.exec()
"""


@pytest.mark.parametrize("toolkit", [PYQT5], indirect=True)
def test_seat_survives_failover_and_is_released_on_sigterm(
    toolkit, wheel, user_environment, tmp_path
):
    # Run the application and the triad from the installed wheel, with this environment's Qt.
    virtualenv = install_wheel(wheel, frozenset({"", "server"}), tmp_path)
    (virtualenv.site_packages / toolkit).symlink_to(
        find_spec(toolkit).submodule_search_locations[0]
    )
    (script := virtualenv.working_dir / "app.py").write_text(APPLICATION)
    python = virtualenv.scripts_dir / "python"
    with ManagedEtcdTriad(tmp_path, program=("-I", "-m", "palserver")) as triad:
        for node in triad.nodes:
            node.command[0] = python
            node.command += ["--ttl", 40]
        triad.start()
        wait_until_healthy(triad)

        command = (str(python), "-I", str(script), json.dumps({"feature": "F"}))
        # EXEC_PROGRAM replaces the child with the virtual environment's Python.
        with PythonProcess(EXEC_PROGRAM, *command, environment=user_environment) as child:
            dialog = DialogDriver(child, toolkit, user_environment)
            dialog.wait_for_text("Enter your license server")
            dialog.submit_text(",".join(f"{node.port}@{node.host}" for node in triad.nodes))
            master_port = int(child.wait_for_line("master ").split()[1])
            assert triad.pool()["in_use"] == 1

            # Kill the master. The lease must continue under the next one, with the same grant.
            next(node for node in triad.nodes if node.port == master_port).kill()
            dialog.wait_for_value("lease.term > first_term", "True")
            dialog.wait_for_value(
                "(lease.valid, lease.grant.seq == first_grant, losses)", (True, True, [])
            )
            assert triad.pool()["in_use"] == 1

            # Without the timer, the application is idle in Qt's event loop and runs no Python code.
            dialog.wait_for_value("timer.stop()", "None")
            child.process.terminate()
            assert child.wait_for_exit() == -signal.SIGTERM
        assert triad.pool()["in_use"] == 0
