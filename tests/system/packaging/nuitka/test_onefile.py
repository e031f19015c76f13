"""Compile application.py and palclient into a Nuitka onefile, and run it against ``palserver``."""

import os
import shutil
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from palclient import Client
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.processes.children import ROOT, WAIT_TIMEOUT_S
from tests.support.processes.server_tls import write_certificate
from tests.support.processes.servers import HOST, ServerProcess, run_palserver

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

PUBLISHER_KEY = PublisherKey.generate()
# Included without being compiled, which would only make the build slower.
DEPENDENCIES = "anyio certifi cffi cryptography h11 httpcore httpx idna platformdirs tenacity"


@pytest.fixture(scope="module")
def executable(tmp_path_factory):
    if "NUITKA_PYTHON" not in os.environ:
        pytest.skip("needs Nuitka and a C compiler: make test-nuitka")
    # A constant path lets ccache reuse the objects of earlier builds.
    build_dir = ROOT / "build/nuitka"
    command = [
        *(os.environ["NUITKA_PYTHON"], "-m", "nuitka", "--mode=onefile", "--lto=no"),
        *("--onefile-no-compression", "--nofollow-import-to=tkinter", f"--output-dir={build_dir}"),
        "--static-libpython=no",  # many builds of Python only have the shared library
        *(f"--noinclude-custom-mode={name}:bytecode" for name in DEPENDENCIES.split()),
        *os.environ.get("NUITKA_FLAGS", "").split(),
        Path(__file__).with_name("application.py"),
    ]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"CFLAGS": "-O0"}, check=True)
    return Path(shutil.copy(build_dir / "application.bin", tmp_path_factory.mktemp("installed")))


@pytest.fixture
def client(executable, tmp_path):
    """Run a server with TLS and signatures, and name it in the INI file beside the executable."""
    with ServerProcess(tmp_path) as server:
        run_palserver("init", tmp_path, "--name", HOST, "--port", server.port).check_returncode()
        servers = [Server.from_request(tmp_path / "request.json")]
        features = [Feature("F", seats=2)]
        server.license_file.write_text(
            issue_license(PUBLISHER_KEY, vendor=server.vendor, servers=servers, features=features)
        )
        tls_flags, ca_file = write_certificate(tmp_path)
        server.start(*tls_flags)
        executable.with_name("palclient.ini").write_text(
            f"[License]\nSERVERNAME={server.servername}\nCAFILE={ca_file}\n"
        )
        with Client(server.servername, tls=ca_file) as client:
            yield client


@pytest.fixture
def start(executable, tmp_path):
    """A function that starts the application in another directory, as a user without settings."""

    @contextmanager
    def start_application(mode, *, key=PUBLISHER_KEY, command=executable):
        with subprocess.Popen(
            [command, mode, key.public],
            cwd=tmp_path,
            env={"HOME": str(tmp_path), "TMPDIR": str(tmp_path)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.terminate()

    return start_application


def read_output(process):
    """Close the application's standard input, and return its output once it has exited."""
    return process.communicate(timeout=WAIT_TIMEOUT_S)[0]


def seats_in_use(client):
    return client.usage()[0].in_use


@pytest.mark.parametrize("is_terminated", [False, True])
def test_seat_is_checked_in_at_exit(client, start, is_terminated):
    with start("hold") as process:
        assert process.stdout.readline() == "True\n"
        [pool] = client.usage()
        assert pool.in_use == 1
        if is_terminated:
            # The process that we started is only the launcher, which unpacks the application.
            [pid] = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
            os.kill(int(pid), signal.SIGTERM)
            process.wait(WAIT_TIMEOUT_S)
        assert read_output(process) == ""
    assert seats_in_use(client) == 0


@pytest.mark.parametrize("start_method", ["fork", "spawn"])
def test_pool_workers_check_in(client, start, start_method):
    with start(start_method) as process:
        assert read_output(process) == "True\n"
    assert seats_in_use(client) == 0


def test_spawned_worker_finds_ini_file_of_parent(client, start):
    with start("worker") as process:
        assert read_output(process) == "True\n"
    assert seats_in_use(client) == 0


@pytest.mark.usefixtures("client")
def test_server_of_another_publisher_is_rejected(start):
    with start("hold", key=PublisherKey.generate()) as process:
        assert "not signed by the publisher" in read_output(process)
