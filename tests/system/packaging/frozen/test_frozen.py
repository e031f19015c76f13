"""Freeze a small program in five ways, and run it against a triad that loses its master.

``make test-frozen`` installs the tools. Building takes about a minute each.
"""

from __future__ import annotations

import importlib.util
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import ROOT, wait_until
from tests.system.packaging.frozen.freezing import (
    by_pyinstaller,
    run,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PROGRAM = """
import sys
from palclient import checkout, install_signal_handlers


def main():
    # No block returns the seat: the end of the program has to.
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


def by_cx_freeze(folder: Path) -> Path:
    """Freeze with cx_Freeze; return the program."""
    target = folder / "dist"
    script = ["--script", str(folder / "program.py"), "--target-dir", str(target)]
    run("-m", "cx_Freeze", *script)
    return target / "program"


def by_shiv(folder: Path) -> Path:
    """Zip with shiv; return the program."""
    packages = folder / "packages"
    run("-m", "pip", "install", "--quiet", "--no-build-isolation", "--target", packages, ROOT)
    (packages / "program.py").write_text(PROGRAM)
    target = folder / "program.pyz"
    run("-m", "shiv.cli", "--site-packages", packages, "-o", target, "-e", "program:main")
    return target


def by_pex(folder: Path) -> Path:
    """Zip with pex; return the program."""
    target = folder / "program.pex"
    source = folder / "source"
    source.mkdir()
    (source / "program.py").write_text(PROGRAM)
    # Given a directory, pex copies all of it, including the endless device files in build/guest.
    run("-m", "pip", "wheel", "--quiet", "--no-build-isolation", "--no-deps", "-w", folder, ROOT)
    (wheel,) = folder.glob("*.whl")
    run("-m", "pex", wheel, "-D", source, "-o", target, "-e", "program:main")
    return target


def ask(child: subprocess.Popen[str], command: str) -> str:
    """Return the line with which the program answers."""
    assert child.stdout
    print(command, file=child.stdin, flush=True)
    return str(child.stdout.readline().strip())


BUILDS: dict[str, tuple[str, Callable[[Path], Path]]] = {
    "one file": ("PyInstaller", lambda folder: by_pyinstaller(folder, "--onefile")),
    "one folder": ("PyInstaller", lambda folder: by_pyinstaller(folder, "--onedir")),
    "cx_Freeze": ("cx_Freeze", by_cx_freeze),
    "shiv": ("shiv", by_shiv),
    "pex": ("pex", by_pex),
}


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share a triad with one seat."""
    with FakeTriad(features={"F": 1}, ttl_s=6, in_process=True) as triad:
        yield triad


@pytest.mark.parametrize("kind", BUILDS)
def test_a_frozen_program_keeps_its_seat(kind: str, triad: FakeTriad, tmp_path: Path) -> None:
    """It survives a failover, returns its seat at both kinds of end, and prints nothing else."""
    package, build = BUILDS[kind]
    if importlib.util.find_spec(package) is None:
        pytest.skip(f"{package} is not installed")
    (tmp_path / "program.py").write_text(PROGRAM)
    program = build(tmp_path)
    is_zip = program.suffix in {".pyz", ".pex"}
    command = [*([sys.executable] if is_zip else []), str(program), triad.servername]
    for ending in ("end", "signal"):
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
                lambda: ask(child, "state") == f"held {triad.secondary.endpoint}",
                "the lease is held at the secondary",
            )
            if not is_zip:
                assert ask(child, "fake") == "refused"
            if ending == "end":
                print("end", file=child.stdin, flush=True)
            else:
                child.terminate()
            child.wait(20)
            assert child.stderr.read() == ""
        assert triad.usage()["features"][0]["in_use"] == 0
        assert not triad.journal.named("expired")
