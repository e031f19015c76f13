"""Freeze a small program in five ways, and run it against a triad that loses its master.

``make test-frozen`` installs the tools. Building takes about a minute each.
"""

from __future__ import annotations

import importlib.util
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import chdir
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import ROOT, wait_until
from tests.system.packaging.frozen.freezing import (
    build_with_pyinstaller,
    run_python,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PROGRAM = """
import sys
from palclient import checkout, install_signal_handlers


def main():
    # There is no `with` block, so the seat must be released at exit.
    global lease
    install_signal_handlers()
    lease = checkout("F", servers=sys.argv[1])
    print("held", flush=True)
    for line in sys.stdin:
        if line.strip() == "fake":
            from fakeserver import FakeTriad
            try:
                FakeTriad(features={"F": 1}).__enter__()
                print("started servers", flush=True)
            except Exception as error:
                print("refused", flush=True)
        elif line.strip() == "end":
            break
        else:
            print(lease.state.value, lease.master, flush=True)


if __name__ == "__main__":
    main()
"""


def build_with_cx_freeze(directory: Path) -> Path:
    """Freeze ``directory/program.py``, and return the executable's path."""
    target = directory / "dist"
    script = ["--script", str(directory / "program.py"), "--target-dir", str(target)]
    # In the checkout, it would leave a palclient.egg-info that hides the installed version.
    with chdir(directory):
        run_python("-m", "cx_Freeze", *script)
    return target / "program"


def build_with_shiv(directory: Path) -> Path:
    """Package the test application and palclient as a shiv zipapp, and return its path."""
    packages = directory / "packages"
    run_python(
        "-m", "pip", "install", "--quiet", "--no-build-isolation", "--target", packages, ROOT
    )
    (packages / "program.py").write_text(PROGRAM)
    target = directory / "program.pyz"
    run_python("-m", "shiv.cli", "--site-packages", packages, "-o", target, "-e", "program:main")
    return target


def build_with_pex(directory: Path) -> Path:
    """Package the test application and palclient as a PEX file, and return its path."""
    target = directory / "program.pex"
    source = directory / "source"
    source.mkdir()
    (source / "program.py").write_text(PROGRAM)
    # Build a wheel: given the source tree, pex would copy the endless device files in build/guest.
    run_python(
        "-m", "pip", "wheel", "--quiet", "--no-build-isolation", "--no-deps", "-w", directory, ROOT
    )
    (wheel,) = directory.glob("*.whl")
    run_python("-m", "pex", wheel, "-D", source, "-o", target, "-e", "program:main")
    return target


def send_command(child: subprocess.Popen[str], command: str) -> str:
    """Write a command to the child's input, and return its one-line response."""
    assert child.stdout
    print(command, file=child.stdin, flush=True)
    return str(child.stdout.readline().strip())


BUILDS: dict[str, tuple[str, Callable[[Path], Path]]] = {
    "one file": ("PyInstaller", lambda directory: build_with_pyinstaller(directory, "--onefile")),
    "one folder": ("PyInstaller", lambda directory: build_with_pyinstaller(directory, "--onedir")),
    "cx_Freeze": ("cx_Freeze", build_with_cx_freeze),
    "shiv": ("shiv", build_with_shiv),
    "pex": ("pex", build_with_pex),
}


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """A fake triad with one seat, shared by this module's tests."""
    with FakeTriad(features={"F": 1}, ttl_s=6, in_process=True) as triad:
        yield triad


@pytest.mark.parametrize("build_name", BUILDS)
def test_frozen_application_survives_failover_and_releases_seat_on_exit(
    build_name: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """A packaged application must keep its seat through a failover, and check it in on exit.

    It runs twice, exiting normally ("end") and on SIGTERM. It responds to each line of input.
    """
    package, build = BUILDS[build_name]
    if importlib.util.find_spec(package) is None:
        pytest.skip(f"{package} is not installed")
    (tmp_path / "program.py").write_text(PROGRAM)
    program = build(tmp_path)
    is_zip = program.suffix in {".pyz", ".pex"}
    command = [*([sys.executable] if is_zip else []), str(program), triad.servername]

    for exit_method in ("end", "signal"):
        triad.reset()
        triad.wait_until_serving()
        with subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as child:
            assert child.stdin
            assert child.stdout
            assert child.stderr
            assert child.stdout.readline() == "held\n"

            triad.primary.kill()
            wait_until(
                lambda: send_command(child, "state") == f"held {triad.secondary.endpoint}",
                "the lease is held at the secondary",
            )
            if not is_zip:
                # A frozen executable must refuse to start a FakeTriad's node processes.
                assert send_command(child, "fake") == "refused"

            if exit_method == "end":
                print("end", file=child.stdin, flush=True)
            else:
                child.terminate()
            child.wait(20)
            assert child.stderr.read() == ""
        assert triad.usage()["features"][0]["in_use"] == 0
        # The seat was checked in, not left to expire.
        assert not triad.journal.named("expired")
