"""Compare the CPU time from process start to checkout with that of an ``httpx.Client`` script.

Both programs run concurrently on one core, so that a busy machine slows them equally. They run in
PLAIN_PYTHON (see plain.py), with cryptography from this environment. To add a case, add it to
`CASES`. To measure only some, run ``python -m benchmarks.startup ROUNDS CASE...``.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import patch

from benchmarks.pairs import ROOT, TimingRow, summarize_pairs
from benchmarks.sites import run_single_server
from palclient import computer_id
from palclient.issuing import Feature, PublisherKey, issue_license
from tests.support.processes.children import clean_environment
from tests.support.processes.virtual_screen import virtual_screen
from tests.support.releases import home_environment

# Precedes each program, which calls ``report()`` when it is ready.
PROLOGUE = """
import sys, time
KEYS, URL = [sys.argv.pop()], sys.argv.pop()
def report():
    print("CPU", time.process_time(), flush=True)
"""
HTTPX_SCRIPT = """
import httpx, os
url = f"{URL}/v1/checkouts/00000000-0000-4000-8000-{os.urandom(6).hex()}"
holder = {"user": "ann", "host": "pc7", "pid": 1}
body = {"feature": "X", "version": "0", "count": 1, "holder": holder, "queue": False, "nonce": "n"}
with httpx.Client() as client:
    client.put(url, json=body).raise_for_status().json()
    report()
    client.delete(url)
"""
CHECKOUT = """
from palclient import checkout
with checkout("X", {arguments}) as lease:
    report()
    assert lease.is_local is {is_local}
"""
NODE_LOCKED = CHECKOUT.format(arguments="publisher_keys=KEYS, license_file='my.lic'", is_local=True)
TRIAL = CHECKOUT.format(arguments="publisher_keys=KEYS, trial_file='trial.lic'", is_local=True)
TK_ROOT = "import tkinter; root = tkinter.Tk(); root.update()\n"
TK_ACQUIRE = """
from palclient.tk import acquire
# A busy machine would exceed the half second after which the dialog appears.
for name in ("palclient.dialog.startup", "palclient.dialog.states"):  # current and older name
    if name in sys.modules:
        sys.modules[name].QUIET_S = 60
with acquire(root, "X"):
    report()
"""
HELP = """
from {package}.__main__ import main
sys.argv[1:] = ["--help"]
try:
    main()
finally:
    report()
"""


@dataclass(frozen=True)
class StartupCase:
    """A program to measure. With ``has_server``, it finds a palclient.ini that names a server.

    With ``has_window``, both it and the httpx script first create a Tk root.
    """

    label: str
    program: str
    target: str = ""
    has_server: bool = True
    has_window: bool = False


CASES = {
    "import": StartupCase(
        "from palclient import checkout", "from palclient import checkout; report()"
    ),
    "server": StartupCase(
        "start on a server", CHECKOUT.format(arguments="", is_local=False), "1.45"
    ),
    "signed": StartupCase(
        "start on a server, signed",
        CHECKOUT.format(arguments="publisher_keys=KEYS", is_local=False),
        "1.65",
    ),
    "node-locked": StartupCase(
        "start on a node-locked license", NODE_LOCKED, "1.2", has_server=False
    ),
    "node-locked-server": StartupCase("the same, with a server configured", NODE_LOCKED, "1.2"),
    "trial": StartupCase("start on a trial", TRIAL, "1.2", has_server=False),
    "tk": StartupCase("palclient.tk.acquire with a free seat", TK_ACQUIRE, "1.4", has_window=True),
    "help": StartupCase("palclient --help", HELP.format(package="palclient"), "0.35"),
    "server-help": StartupCase("palserver --help", HELP.format(package="palserver"), "0.35"),
}


def measure_startup(rounds: int, names: Sequence[str] = ()) -> Iterator[TimingRow]:
    """Compare each case's startup CPU time with an httpx script, and with any baseline build."""
    baseline_python = os.environ.get("BASELINE_PYTHON")
    with _start_server() as installer, _open_screen() as has_screen:
        for name in names or CASES:
            case = CASES[name]
            if case.has_window and not has_screen:
                print(f"Skipped {name}: it needs Tk, and a display or Xvfb.", file=sys.stderr)
                continue

            program = installer.write_program(name, case)
            httpx_case = StartupCase("", HTTPX_SCRIPT, has_window=case.has_window)
            httpx_script = installer.write_program("script", httpx_case)
            yield _compare(
                rounds, program, httpx_script, label=f"{case.label} : httpx", target=case.target
            )

            if baseline_python:
                # The interpreter is <baseline root>/.venv/bin/python.
                baseline_root = Path(baseline_python).parents[2]
                baseline = installer.write_program(f"{name}-baseline", case, baseline_root)
                label = f"{case.label} : baseline"
                yield _compare(rounds, program, baseline, label=label, target="1.03")


@dataclass(frozen=True)
class StartupScript:
    """A ``start.py`` whose directory also serves as its home directory."""

    directory: Path
    source: Path
    arguments: tuple[str, ...]

    def start(self) -> subprocess.Popen[str]:
        """Start the program, on the same core as all the others if the system allows that."""
        python = os.environ.get("PLAIN_PYTHON") or sys.executable
        environment = clean_environment(
            home_environment(self.directory) | {"PYTHONPATH": str(self.source)}
        )
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        process = subprocess.Popen(
            [python, "start.py", *self.arguments],
            cwd=self.directory,
            env=environment,
            stdout=subprocess.PIPE,
            text=True,
        )
        if sys.platform == "linux":
            os.sched_setaffinity(process.pid, {max(os.sched_getaffinity(0))})
        return process


@dataclass(frozen=True)
class ScriptInstaller:
    """Writes the scripts to measure, with licenses and settings for a running server."""

    directory: Path
    port: int
    key: PublisherKey

    def write_program(self, name: str, case: StartupCase, source: Path = ROOT) -> StartupScript:
        """Write the program and its license files. It imports palclient from ``source``."""
        directory = Path(tempfile.mkdtemp(prefix=name, dir=self.directory))
        window = TK_ROOT if case.has_window else ""
        (directory / "start.py").write_text(PROLOGUE + window + case.program)
        trial = issue_license(self.key, vendor="acme", features=[Feature("X", trial_days=30)])
        (directory / "trial.lic").write_text(trial)
        node_locked = issue_license(
            self.key, vendor="acme", features=[Feature("X")], hostid=computer_id()
        )
        (directory / "my.lic").write_text(node_locked)
        if case.has_server:
            settings = f"[License]\nSERVERNAME={self.port}@127.0.0.1\n"
            (directory / "palclient.ini").write_text(settings)
        _link_cryptography(directory)
        return StartupScript(directory, source, (f"http://127.0.0.1:{self.port}", self.key.public))


@contextmanager
def _start_server() -> Iterator[ScriptInstaller]:
    """Run a server, and yield an installer for scripts that use it."""
    with run_single_server() as deployment, tempfile.TemporaryDirectory() as directory:
        yield ScriptInstaller(
            Path(directory), deployment.master.port, PublisherKey(deployment.site.publisher)
        )


@contextmanager
def _open_screen() -> Iterator[bool]:
    """Yield whether programs can open a Tk window. Starts a virtual screen if there is Xvfb."""
    has_tk = find_spec("_tkinter") is not None
    if sys.platform == "linux" and shutil.which("Xvfb"):
        with virtual_screen() as environment, patch.dict(os.environ, environment):
            yield has_tk
    else:
        yield has_tk and (sys.platform != "linux" or "DISPLAY" in os.environ)


def _link_cryptography(directory: Path) -> None:
    """Symlink cryptography into a script's directory.

    Putting this whole environment on the path would make httpx import its optional packages too.
    """
    for name in ("cryptography", "_cffi_backend"):
        spec = find_spec(name)
        assert spec is not None
        source = Path((spec.submodule_search_locations or [str(spec.origin)])[0])
        (directory / source.name).symlink_to(source)


def _compare(
    rounds: int, program: StartupScript, reference: StartupScript, *, label: str, target: str
) -> TimingRow:
    """Run both scripts concurrently in each round, and summarize their CPU times."""
    pairs = []
    for _ in range(rounds + 1):
        with program.start() as first, reference.start() as second:
            pairs.append((_read_cpu_s(first), _read_cpu_s(second)))
    # The first round writes the bytecode and begins the trial.
    return summarize_pairs(pairs[1:], label=label, target=target)


def _read_cpu_s(process: subprocess.Popen[str]) -> float:
    """Wait for a script to exit, and parse the "CPU <seconds>" line of its output."""
    output, _ = process.communicate()
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, process.args, output)
    return float(output.rpartition("CPU ")[2].split()[0])


if __name__ == "__main__":
    for row in measure_startup(int(sys.argv[1]), sys.argv[2:]):
        print(row.format(), flush=True)
