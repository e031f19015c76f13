"""The Qt signals of ``LeaseMonitor``, against a real palserver."""

import pytest

from tests.support.fixtures.license_sources import start_one_seat_server
from tests.support.processes.children import PythonProcess
from tests.support.processes.virtual_screen import require_gui
from tests.support.releases import home_environment
from tests.system.gui.programs import PYQT5

PROGRAM = """
import sys
from {binding}.QtCore import QCoreApplication
from palclient import Client, save_servername
from palclient.qt import LeaseMonitor

application = QCoreApplication([])
trial, key, servername, watched = sys.argv[1:]
with Client(trial_file=trial, publisher_keys=[key]) as client:
    lease = client.checkout("CAM")
    monitor = LeaseMonitor(lease if watched == "lease" else client)
    describe = lambda: "trial" if lease.is_trial else "loan" if lease.is_borrowed else "seat"
    monitor.changed.connect(lambda lease_id: print(lease_id == lease.id and describe()))
    for step in (
        lambda: save_servername(servername),
        lease.refresh,
        lease.refresh,
        lambda: lease.borrow(for_s=600),
        lambda: lease.borrow(for_s=6000),
        lease.return_borrowed,
    ):
        step()
        application.processEvents()
"""


@pytest.mark.parametrize(
    "binding, watched",
    [("PySide6", "lease"), ("PyQt6", "client"), pytest.param("PyQt5", "lease", marks=PYQT5.marks)],
)
def test_monitor_emits_changed_for_each_change_of_license_source(
    binding, watched, local_license, tmp_path
):
    """The child moves from a trial to a server seat, then borrows, extends and returns it.

    Its LeaseMonitor observes the lease or the whole client (``watched``). It prints the lease's
    source on each ``changed`` signal; "loan" is a borrowed seat.
    """
    require_gui(binding)
    trial = local_license.write_trial("CAM", shipped=True)
    with start_one_seat_server(tmp_path / "site", local_license.key) as server:
        arguments = (str(trial), local_license.key.public, server.servername, watched)
        with PythonProcess(
            PROGRAM.format(binding=binding), *arguments, environment=home_environment(tmp_path)
        ) as child:
            assert child.wait_for_exit() == 0
    assert [line.strip() for line in child.stdout_lines] == ["seat", "loan", "loan", "seat"]
