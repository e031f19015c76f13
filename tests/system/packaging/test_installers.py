"""The installers of docs/howto/build-an-installer.md, under Wine: ``make test-installers``.

The test and the servers run on Linux. The servers require TLS and an access key, and sign their
responses.
"""

import json
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from palclient import read_ini
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.installation import KEY, OTHER_KEY
from tests.support.processes.children import ROOT, clean_environment, wait_until
from tests.support.processes.server_tls import write_certificate
from tests.support.processes.servers import HOST, ServerProcess, run_palserver
from tests.support.processes.wine import call_wine, run_in_wine, to_wine_path
from tools.markdown import blocks

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not os.environ.get("TEST_INSTALLERS"), reason="make test-installers"),
]

GUIDE = blocks(ROOT / "docs/howto/build-an-installer.md")
ENTRY_POINT = next(block.text for block in GUIDE if block.kind == "py")
BUILD_COMMANDS, DOCTOR_COMMAND = (block.text for block in GUIDE if block.kind == "sh")
PUBLISHER_KEY = PublisherKey.generate()
EXECUTABLE = r"C:\Program Files\Sketch\sketch.exe"
VERSIONS = ("1.0.0", "1.1.0", "1.2.0", "1.3.0")
# A windowed executable has no streams, so it reports to a file.
APPLICATION = f"""
import json, time
from pathlib import Path
import palclient

if sys.argv[1] == "--stay-open":
    Path(sys.argv[2]).touch()
    for _ in range(1200):
        time.sleep(0.1)
        if not Path(sys.argv[2]).exists():
            break
    sys.exit()
try:
    with palclient.checkout(
        "SKETCH", publisher_keys=[{str(PUBLISHER_KEY.public)!r}], app="Sketch",
        ini_names=["Sketch.ini"], timeout=30,
    ) as lease:
        result = str(lease.master)
except Exception as error:
    result = getattr(error, "reason", "") or repr(error)
version = Path(__file__).with_name("version.txt").read_text()
Path(sys.argv[1]).write_text(json.dumps([version, result]))
"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    """Freeze the application, and return a directory with both installers for each version."""
    directory = tmp_path_factory.mktemp("publisher")
    shutil.copytree(ROOT / "examples/installer", directory, dirs_exist_ok=True)
    (directory / "sketch.py").write_text(ENTRY_POINT + APPLICATION)
    run_in_wine(
        *("python", "-m", "PyInstaller", "--windowed", "--paths", to_wine_path(ROOT)),
        *(f"--{kind}path={to_wine_path(directory / kind)}" for kind in ("dist", "work", "spec")),
        to_wine_path(directory / "sketch.py"),
    )
    for version in VERSIONS:
        (directory / "dist/sketch/_internal/version.txt").write_text(version)
        commands = BUILD_COMMANDS.replace("1.0.0", version)
        subprocess.run(["sh", "-ec", commands], cwd=directory, check=True, timeout=600)
        (directory / version).mkdir()
        for name in ("Sketch.msi", "Sketch-setup.exe"):
            (directory / name).rename(directory / version / name)
    return directory


@pytest.fixture
def servers(tmp_path):
    """Start an old and a new server, and return their SERVERNAME values.

    Both accept only KEY. Their CA certificate is ``ca.pem`` in ``tmp_path``.
    """
    tls_flags, _ = write_certificate(tmp_path)
    (key_file := tmp_path / "keys.txt").write_text(KEY)
    with ExitStack() as stack:
        servernames = []
        for name in ("old", "new"):
            server = stack.enter_context(ServerProcess(tmp_path / name))
            init_flags = ("--name", HOST, "--port", server.port)
            result = run_palserver("init", tmp_path / f"{name}-site", *init_flags)
            assert result.returncode == 0, result.stderr
            text = issue_license(
                PUBLISHER_KEY,
                vendor=server.vendor,
                servers=[Server.from_request(tmp_path / f"{name}-site/request.json")],
                features=[Feature("SKETCH", seats=1)],
            )
            server.license_file = tmp_path / f"{name}-site"
            (server.license_file / "license.dat").write_text(text)
            server.start(*tls_flags, "--access-keys", key_file)
            servernames.append(server.servername)
        yield servernames


class Deployment:
    """An administrator's view of one kind of installer, and of the computer that it runs on."""

    def __init__(self, kind, packages, directory):
        self._kind = kind
        self._packages = packages
        self._directory = directory
        self._version = None
        self.setup_dir = directory / "Setup files"
        self.app_dir = Path(os.environ["WINE_HOME"], "prefix/drive_c/Program Files/Sketch")
        self.ini = self.app_dir / "Sketch.ini"

    def install(self, version, settings, *properties):
        """Install silently from a directory that is deleted afterward, and return the exit code."""
        shutil.copytree(self._packages / version, self.setup_dir)
        shutil.copy(self._directory / "ca.pem", self.setup_dir)
        if settings:
            (self.setup_dir / "Sketch.ini").write_text(settings, "utf-8-sig", newline="\r\n")
        command = [to_wine_path(self.setup_dir / "Sketch-setup.exe"), "/S"]
        if self._kind == "msi":
            command = ["msiexec", "/i", to_wine_path(self.setup_dir / "Sketch.msi"), "/qn"]
        exit_code = call_wine(*command, *properties).returncode
        shutil.rmtree(self.setup_dir)
        if exit_code == 0:
            self._version = version
        return exit_code

    def repair(self, settings):
        """Restore a deleted file of the application. NSIS does that by running again."""
        (self.app_dir / "_internal/version.txt").unlink()
        if self._kind == "msi":
            # The equivalent of /f, which fails in Wine 8.
            run_in_wine("msiexec", "/i", self._msi_path, "/qn", "REINSTALL=ALL")
        else:
            assert self.install(self._version, settings) == 0

    def uninstall(self):
        """Remove the application, if it is installed."""
        uninstaller = self.app_dir / "uninstall.exe"
        if uninstaller.exists():
            # With _?=, the uninstaller does not return before it has finished.
            copy = shutil.copy(uninstaller, self._directory)
            run_in_wine(to_wine_path(copy), "/S", r"_?=C:\Program", r"Files\Sketch")
        elif self._version:
            call_wine("msiexec", "/x", self._msi_path, "/qn")

    def start_application(self):
        """Return its version, and the server that granted a seat or the reason for the failure."""
        report = self._directory / "report.json"
        report.unlink(missing_ok=True)
        run_in_wine(EXECUTABLE, to_wine_path(report))
        return tuple(json.loads(report.read_text()))

    def read_log(self):
        """Return the log of the last installation."""
        return (self.app_dir / "Sketch-setup.log").read_text("utf-8")

    @property
    def _msi_path(self):
        return to_wine_path(self._packages / self._version / "Sketch.msi")


@pytest.fixture(params=["msi", "nsis"])
def deployment(request, packages, tmp_path):
    deployment = Deployment(request.param, packages, tmp_path)
    shutil.rmtree(deployment.app_dir, ignore_errors=True)
    yield deployment
    deployment.uninstall()


def make_settings(servername, key=KEY):
    return f"[License]\nSERVERNAME={servername}\nTLS=yes\nCAFILE=ca.pem\nLICENSE_ACCESS_KEY={key}\n"


def run_palclient(*arguments, cwd):
    return subprocess.run(
        [sys.executable, "-m", "palclient", *map(str, arguments)],
        env=clean_environment({}),
        cwd=cwd,
        timeout=120,
        check=False,
    ).returncode


def test_redirect_survives_repair_upgrade_and_reinstallation(deployment, servers, tmp_path):
    old, new = servers
    settings = make_settings(old)
    assert deployment.install("1.0.0", settings) == 0
    assert deployment.start_application() == ("1.0.0", old)

    redirect = ("redirect", deployment.app_dir, "--ini-name", "Sketch.ini", "--to", new)
    assert run_palclient(*redirect, "--journal", "journal.jsonl", cwd=tmp_path) == 0
    deployment.repair(settings)
    assert deployment.start_application() == ("1.0.0", new)

    assert deployment.install("1.1.0", settings) == 0
    assert deployment.start_application() == ("1.1.0", new)
    assert f"Kept SERVERNAME {new}" in deployment.read_log()

    assert deployment.install("1.2.0", None) == 0
    assert deployment.start_application() == ("1.2.0", new)

    deployment.uninstall()
    assert not (deployment.app_dir / "sketch.exe").exists()
    assert deployment.install("1.2.0", settings) == 0
    assert deployment.start_application() == ("1.2.0", new)


def test_corrected_values_take_effect_and_semicolons_fail(deployment, servers):
    old, new = servers
    assert deployment.install("1.0.0", make_settings(old, OTHER_KEY)) == 0
    assert deployment.start_application() == ("1.0.0", "unauthorized")
    assert deployment.install("1.1.0", make_settings(old)) == 0
    assert deployment.start_application() == ("1.1.0", old)
    assert deployment.install("1.2.0", make_settings(old), f"SERVERNAME={new}") == 0
    assert deployment.start_application() == ("1.2.0", new)

    content = deployment.ini.read_bytes()
    assert deployment.install("1.3.0", make_settings("27000@a;27000@b;27000@c")) != 0
    assert "separated by semicolons" in deployment.read_log()
    assert deployment.ini.read_bytes() == content


@pytest.mark.parametrize("deployment", ["nsis"], indirect=True)
def test_upgrade_of_running_application_fails_and_leaves_it_whole(deployment, servers, tmp_path):
    settings = make_settings(servers[0])
    assert deployment.install("1.0.0", settings) == 0
    marker = tmp_path / "running"
    with ThreadPoolExecutor() as executor:
        executor.submit(run_in_wine, EXECUTABLE, "--stay-open", to_wine_path(marker))
        wait_until(marker.exists, "the application starts", 120)
        exit_code = deployment.install("1.1.0", settings)
        marker.unlink()
    assert exit_code == 1
    assert deployment.start_application() == ("1.0.0", servers[0])


def test_properties_alone_set_up_triad(deployment, tmp_path):
    write_certificate(tmp_path)
    triad = "27000@a,27000@b,27000@c"
    assert deployment.install("1.0.0", None, f"SERVERNAME={triad.replace(',', ';')}") != 0
    assert not deployment.ini.exists()
    properties = (f"SERVERNAME={triad}", "CAFILE=ca.pem", "PROXY=http://proxy:3128")
    assert deployment.install("1.0.0", None, *properties) == 0
    document = read_ini(deployment.ini)
    assert str(document.servername()) == triad
    assert document.find("PROXY").value == "http://proxy:3128"
    assert (deployment.app_dir / document.find("CAFILE").value).exists()


@pytest.mark.parametrize(
    "old_text, new_text, exit_code",
    [
        ("", "", 0),
        ("TLS=yes\nCAFILE=ca.pem\n", "", 1),
        ("CAFILE=ca.pem\n", "", 1),
        (KEY, OTHER_KEY, 1),
    ],
)
def test_doctor_finds_what_installer_cannot(servers, tmp_path, old_text, new_text, exit_code):
    (tmp_path / "Sketch.ini").write_text(make_settings(servers[0]).replace(old_text, new_text))
    assert run_palclient(*DOCTOR_COMMAND.split()[1:], cwd=tmp_path) == exit_code
