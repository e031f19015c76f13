"""``palserver service`` with the Windows service manager."""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import palclient
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess, new_checkout_id
from tests.support.processes.virtualenvs import create_virtualenv
from tests.support.systems import IS_WINE, needs_elevation, windows_only

pytestmark = [pytest.mark.real, windows_only]

if sys.platform == "win32":
    import win32api
    import win32event
    import win32service
    import win32serviceutil as manager


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """Return a virtualenv's Python that imports this repository. Services inherit no PYTHONPATH."""
    return create_virtualenv(tmp_path_factory.mktemp("a venv"))


class WindowsServiceServer(ServerProcess):
    """A palserver that runs as a Windows service, which is named after its vendor."""

    def run_service_command(self, *flags):
        """Run ``palserver service``; return the exit code and all output."""
        command = [self.python, "-m", "palserver", "service", "--name", self.vendor, *flags]
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=2 * WAIT_TIMEOUT_S, check=False
        )
        return result.returncode, result.stdout + result.stderr

    def install(self, *flags):
        """Install and start the service; return the command's exit code and output."""
        return self.run_service_command(
            "--install", "--license", self.license_file, "--state-dir", self.state_dir, *flags
        )

    def wait_for_state(self, state):
        """Wait until Windows reports this state, and return the exit code of the service."""
        wait_until(lambda: manager.QueryServiceStatus(self.vendor)[1] == state, "the service")
        return manager.QueryServiceStatus(self.vendor)[3]

    def stop_service(self):
        """Stop the service, and wait for its process to exit, so that a restart cannot overlap."""
        control_manager = win32service.OpenSCManager(None, None, win32service.SC_MANAGER_CONNECT)
        handle = win32service.OpenService(
            control_manager, self.vendor, win32service.SERVICE_QUERY_STATUS
        )
        pid = win32service.QueryServiceStatusEx(handle)["ProcessId"]
        process = win32api.OpenProcess(win32event.SYNCHRONIZE, False, pid)
        manager.StopService(self.vendor)
        result = win32event.WaitForSingleObject(process, int(WAIT_TIMEOUT_S * 1000))
        assert result == win32event.WAIT_OBJECT_0, "the service's process did not exit"


@pytest.fixture
def service(tmp_path, python):
    """Yield a service that is not installed yet. Its path has a space and a non-ASCII letter."""
    with WindowsServiceServer(tmp_path / "a sérver") as service:
        service.python = python
        yield service
        service.run_service_command("--uninstall")


@needs_elevation
def test_seats_survive_service_restart_reinstall_and_uninstall(service):
    exit_code, output = service.install()
    assert exit_code == 0, output
    checkout_id = new_checkout_id()
    assert service.checkout(checkout_id).status == 201

    # Stop and start the service.
    with palclient.Client(service.servername) as client, client.checkout("F") as lease:
        service.stop_service()
        assert service.wait_for_state(win32service.SERVICE_STOPPED) == 0
        assert "Held seats are preserved" in (service.state_dir / "debug.log").read_text("utf-8")
        with pytest.raises(ConnectionRefusedError):
            service.connect()
        manager.StartService(service.vendor)
        service.wait_for_state(win32service.SERVICE_RUNNING)
        assert service.renews(checkout_id) is True
        assert service.renews(lease.id) is True

    # Reinstall it with different flags. On real Windows, LocalService cannot read the user's
    # profile, which holds the test's files.
    account = "LocalService" if IS_WINE else "LocalSystem"
    assert service.install("--ttl", "77", "--user", account)[0] == 0
    assert service.renews(checkout_id)
    assert "ttl 77 s" in (service.state_dir / "debug.log").read_text("utf-8")
    assert service.run_command("reread").returncode == 0

    # Uninstall it, and run the server as a normal process on the same state directory.
    assert service.run_service_command("--uninstall")[0] == 0
    with pytest.raises(ConnectionRefusedError):
        service.connect()
    wait_until(lambda: "no service" in service.run_service_command("--uninstall")[1], "the removal")
    assert service.start().renews(checkout_id)


@needs_elevation
def test_state_directory_defaults_to_program_data(service):
    """It must not be in the profile of the user who installs the service."""
    directory = Path(os.environ["PROGRAMDATA"], "palserver", service.vendor)
    try:
        exit_code, output = service.run_service_command(
            "--install", "--license", service.license_file
        )
        assert exit_code == 0, output
        assert str(directory) in output, output
        assert (directory / "debug.log").exists()
    finally:
        service.run_service_command("--uninstall")
        shutil.rmtree(directory)


@needs_elevation
def test_install_reports_start_failure_when_port_is_in_use(service):
    with socket.create_server((HOST, service.port)):
        exit_code, output = service.install()
        assert exit_code == 1
        assert "does not start" in output
        assert str(service.port) in output
        # A nonzero exit code makes Windows restart the service.
        assert service.wait_for_state(win32service.SERVICE_STOPPED) != 0


def test_invalid_flags_do_not_install_service(service):
    """Windows would keep restarting a service that cannot start."""
    for flags in ("--user ann", "--license missing.dat", "--state-dir %TEMP%"):
        exit_code, output = service.install(*flags.split())
        assert exit_code == 2, output
    assert "no service" in service.run_service_command("--uninstall")[1]


@needs_elevation
def test_unrelated_service_with_same_name_is_not_replaced_or_removed(service):
    subprocess.run(["sc", "create", service.vendor, "binPath=", r"C:\mail.exe"], check=True)
    try:
        for exit_code, output in (service.install(), service.run_service_command("--uninstall")):
            assert exit_code == 2
            assert "not a palserver service" in output
    finally:
        subprocess.run(["sc", "delete", service.vendor], check=True)
