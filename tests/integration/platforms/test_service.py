"""``palserver service`` with the service manager of Windows."""

import os
import shutil
import site
import socket
import subprocess
import sys
import venv
from pathlib import Path

import pytest

import palclient
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess, new_checkout_id
from tests.support.releases import ROOT
from tests.support.systems import windows_only

pytestmark = [pytest.mark.real, windows_only]

if sys.platform == "win32":
    import win32service
    import win32serviceutil as manager


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """A virtual environment with these sources: a service inherits no PYTHONPATH."""
    folder = tmp_path_factory.mktemp("a venv")
    venv.create(folder)
    lines = [ROOT, *(f"import site; site.addsitedir({each!r})" for each in site.getsitepackages())]
    (folder / "Lib/site-packages/sources.pth").write_text("\n".join(map(str, lines)))
    return folder / "Scripts/python.exe"


class WindowsServiceServer(ServerProcess):
    """A server whose service has the name of its vendor."""

    def do(self, *flags):
        """Run ``palserver service``; return the exit code and all output."""
        command = [self.python, "-m", "palserver", "service", "--name", self.vendor, *flags]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=2 * WAIT_TIMEOUT_S, check=False
        )
        return done.returncode, done.stdout + done.stderr

    def install(self, *flags):
        """Install it."""
        return self.do(
            "--install", "--license", self.license_file, "--state-dir", self.state_dir, *flags
        )

    def wait_for(self, state):
        """Wait until Windows reports this state, and return the exit code of the service."""
        wait_until(lambda: manager.QueryServiceStatus(self.vendor)[1] == state, "the service")
        return manager.QueryServiceStatus(self.vendor)[3]


@pytest.fixture
def service(tmp_path, python):
    """One that is not installed yet."""
    with WindowsServiceServer(tmp_path / "a sérver") as service:
        service.python = python
        yield service
        service.do("--uninstall")


def test_a_seat_is_kept_while_the_service_restarts(service):
    """And while it is installed again, with other flags."""
    code, said = service.install()
    assert code == 0, said
    checkout_id = new_checkout_id()
    assert service.checkout(checkout_id).status == 201
    with palclient.Client(service.servername) as client, client.checkout("F") as lease:
        manager.StopService(service.vendor)
        assert service.wait_for(win32service.SERVICE_STOPPED) == 0
        assert "Held seats are preserved" in (service.state_dir / "debug.log").read_text("utf-8")
        with pytest.raises(ConnectionRefusedError):
            service.connect()
        manager.StartService(service.vendor)
        service.wait_for(win32service.SERVICE_RUNNING)
        assert service.renews(checkout_id) is True
        assert service.renews(lease.id) is True
    assert service.install("--ttl", "77", "--user", "LocalService")[0] == 0
    assert service.renews(checkout_id)
    assert "ttl 77 s" in (service.state_dir / "debug.log").read_text("utf-8")
    assert service.run_command("reread").returncode == 0
    assert service.do("--uninstall")[0] == 0
    with pytest.raises(ConnectionRefusedError):
        service.connect()
    wait_until(lambda: "no service" in service.do("--uninstall")[1], "the removal")
    assert service.start().renews(checkout_id)


def test_the_state_is_in_program_data_by_default(service):
    """Not in the profile of whoever installs it."""
    folder = Path(os.environ["PROGRAMDATA"], "palserver", service.vendor)
    try:
        code, said = service.do("--install", "--license", service.license_file)
        assert code == 0, said
        assert str(folder) in said, said
        assert (folder / "debug.log").exists()
    finally:
        service.do("--uninstall")
        shutil.rmtree(folder)


def test_a_start_that_fails_says_why(service):
    """Windows sees a failure, too, and so starts it again."""
    with socket.create_server((HOST, service.port)):
        code, said = service.install()
        assert code == 1
        assert "does not start" in said
        assert str(service.port) in said
        assert service.wait_for(win32service.SERVICE_STOPPED) != 0


def test_wrong_flags_install_nothing(service):
    """A service that cannot start would be tried for ever."""
    for flags in ("--user ann", "--license missing.dat", "--state-dir %TEMP%"):
        code, said = service.install(*flags.split())
        assert code == 2, said
    assert "no service" in service.do("--uninstall")[1]


def test_the_service_of_another_program_is_left_alone(service):
    """It is neither replaced nor removed."""
    subprocess.run(["sc", "create", service.vendor, "binPath=", r"C:\mail.exe"], check=True)
    try:
        for code, said in (service.install(), service.do("--uninstall")):
            assert code == 2
            assert "not a palserver service" in said
    finally:
        subprocess.run(["sc", "delete", service.vendor], check=True)
