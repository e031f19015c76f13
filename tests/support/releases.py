"""The source of each release, taken from git, and programs that run on it."""

import io
import os
import subprocess
import sys
import tempfile
import zipfile
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

from tests.support.systems import IS_WINE

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS_DIR = ROOT / "tests" / "compat" / "programs"
STORED_FIXTURES_DIR = ROOT / "tests" / "compat" / "stored"

RELEASES = (
    "87c3004",
    "e0d88e9",
    "4e4238f4",
    "3c9e8fe3",
    "a2207699",
    "4c794396",
    "3781744a",
    "b1775fb5",
    "55a01205",
)
"""Oldest first. The first two both report version 0.1.0, so all are named by commit."""

SERVER_RELEASES = RELEASES[2:]
"""Those with palserver."""

DESKTOP_RELEASES = RELEASES[3:]
"""Those with the dialog, local licenses, the console and access keys."""

SETTINGS_FILE_RELEASES = RELEASES[4:]
"""Those with ``palserver.ini``, the use by group, shared loans and ``computer_id()``."""

KEY_RELEASES = RELEASES[5:]
"""Those that keep the keys of a shop, and whose triad opens etcd with the keys in its license."""

PREVIOUS_SERVER_RELEASES = RELEASES[6:]
"""Those whose servers remember the servers of an earlier license."""

CHECKPOINT_RELEASES = RELEASES[8:]
"""Those that write checkpoints to a managed etcd, and have the module ``pytest_palclient``."""

COMPARED_RELEASES = (*RELEASES[:4], RELEASES[-1])
"""Those whose outputs are compared with today's, which takes long.

The latest release gives all outputs of those since 0.4.0, so comparing with it covers them too.
"""


@dataclass(frozen=True)
class SourceTree:
    """A directory with the packages. They run with the libraries of this environment."""

    directory: Path

    def env(self, **more):
        """The environment in which Python imports from here, and finds no setting of the user."""
        own = ("PALCLIENT_", "FAKESERVER_")
        kept = {name: value for name, value in os.environ.items() if not name.startswith(own)}
        return {**kept, "PYTHONPATH": str(self.directory), "PYTHONSAFEPATH": "1", **more}

    def command(self, program, *arguments):
        """The command line of a file in ``programs``."""
        return [sys.executable, str(PROGRAMS_DIR / f"{program}.py"), *map(str, arguments)]

    def run(self, program, *arguments, cwd=None, **env):
        """Run a file in ``programs``, which must succeed, and return its output."""
        done = subprocess.run(
            self.command(program, *arguments),
            env=self.env(**env),
            cwd=cwd,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=170,
            check=False,
        )
        assert done.returncode == 0, f"{program} failed on {self.directory}:\n{done.stderr}"
        return done.stdout


CURRENT_SOURCE = SourceTree(ROOT)


@cache
def release_source(commit):
    """Return the source of a release. Without its commit, fail in CI and skip elsewhere."""
    packages = ["palclient", "fakeserver"] + ["palserver"] * (commit in SERVER_RELEASES)
    if commit in CHECKPOINT_RELEASES:
        packages.append("pytest_palclient.py")
    directory = _unpack(commit, packages, commit)
    # Otherwise Python would find today's packages, and compare them with themselves.
    assert (directory / "palclient" / "__init__.py").exists()
    return SourceTree(directory)


def release_docs_dir(commit):
    """Return the directory ``docs`` of a release."""
    return _unpack(commit, ["docs"], f"{commit}-manual") / "docs"


def release_examples_dir(commit):
    """Return the directory ``examples`` of a release."""
    return _unpack(commit, ["examples"], f"{commit}-examples") / "examples"


def _unpack(commit, paths, name):
    directory = ROOT / "build" / "releases" / name
    if not directory.exists():
        archive = zipfile.ZipFile(io.BytesIO(_archive(commit, paths)))
        directory.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory.parent) as scratch:
            archive.extractall(Path(scratch, commit))
            with suppress(OSError):  # another worker was faster
                Path(scratch, commit).rename(directory)
    return directory


def _archive(commit, paths):
    command = ["git", "archive", "--format=zip", commit, *paths]
    try:
        return subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        end = pytest.fail if os.environ.get("CI") else pytest.skip
    gap = "gap of Wine: it has no git; `make test-compat` unpacks the releases. " if IS_WINE else ""
    return end(
        f"{gap}Release {commit} is not in the git history of this directory."
        " Use a full clone, or run `git fetch --unshallow`."
    )


def home_environment(directory):
    """The variables that move the user's state and configuration into ``directory``."""
    names = "HOME XDG_STATE_HOME XDG_CONFIG_HOME LOCALAPPDATA WIN_PD_OVERRIDE_LOCAL_APPDATA"
    return dict.fromkeys(names.split(), str(directory))


RELEASED_FAULT_NAMES = (
    "Blackhole,ClockRate,Cut,DiskFull,DoubleCount,Drip,DropSyn,Expire,FailAt,Fill,Garbage,"
    "LoseReply,Overloaded,Partition,Refuse,Slow,StaleMaster,WrongVersion"
)
