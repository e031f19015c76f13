"""Build the wheel, and install it into a separate environment."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.metadata import distribution
from pathlib import Path
from textwrap import dedent

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
WINDOWS = sys.platform == "win32"


@dataclass(frozen=True, slots=True, kw_only=True)
class Installed:
    """An environment with the wheel and its requirements."""

    path: Path
    elsewhere: Path

    @property
    def programs(self) -> Path:
        """The folder of the interpreter and the console scripts."""
        return self.path / ("Scripts" if WINDOWS else "bin")

    @property
    def packages(self) -> Path:
        """The site-packages folder."""
        return next(self.path.glob("**/site-packages"))

    def run(self, *command: str | Path, limit_s: float = 60) -> str:
        """Run ``command`` outside the repository; return its stdout.

        It must succeed and print nothing to stderr.
        """
        clean = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("PYTHON", "PALCLIENT"))
        }
        done = subprocess.run(
            command,
            cwd=self.elsewhere,
            env=clean,
            capture_output=True,
            text=True,
            check=False,
            timeout=limit_s,
        )
        assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        assert done.stderr == "", f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def python(self, program: str) -> str:
        """Run ``program`` in this environment; return its stdout."""
        return self.run(self.programs / "python", "-c", dedent(program))


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel of this checkout."""
    folder = tmp_path_factory.mktemp("wheel")
    pip("wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, ROOT)
    (built,) = folder.iterdir()
    return built


def pip(*arguments: str | Path) -> None:
    """Run pip without any index."""
    command = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", *arguments]
    subprocess.run(command, check=True, timeout=60, env=os.environ | {"PIP_NO_INDEX": "1"})


def install(wheel: Path, extras: frozenset[str], folder: Path) -> Installed:
    """Create an environment with ``wheel`` and what ``extras`` require (the empty name: none)."""
    subprocess.run(
        [sys.executable, "-m", "venv", "--without-pip", folder / "env"], check=True, timeout=60
    )
    (folder / "elsewhere").mkdir()
    installed = Installed(path=folder / "env", elsewhere=folder / "elsewhere")
    pip("--python", installed.path, "install", "--no-deps", "--no-compile", wheel)
    (metadata,) = installed.packages.glob("palclient-*.dist-info/METADATA")
    asked = [
        line.partition(":")[2]
        for line in metadata.read_text(encoding="utf-8").splitlines()
        if line.startswith("Requires-Dist:")
    ]
    for name in sorted(closure(asked, extras)):
        copy_distribution(name, installed.packages)
    return installed


def closure(asked: list[str], extras: frozenset[str]) -> set[str]:
    """Return the names of all distributions that ``asked`` requires, directly or not."""
    names: set[str] = set()
    waiting = list(needed(asked, extras))
    while waiting:
        requirement = waiting.pop()
        name = canonicalize_name(requirement.name)
        if name not in names:
            names.add(name)
            waiting += needed(
                distribution(name).requires or [], frozenset({"", *requirement.extras})
            )
    return names


def needed(asked: list[str], extras: frozenset[str]) -> Iterator[Requirement]:
    """Yield those of ``asked`` that apply to this system and ``extras``."""
    for requirement in map(Requirement, asked):
        if requirement.marker is None or any(
            requirement.marker.evaluate({"extra": extra}) for extra in extras
        ):
            yield requirement


def copy_distribution(name: str, target: Path) -> None:
    """Copy the files of an installed distribution, except its console scripts."""
    for file in distribution(name).files or []:
        if ".." not in file.parts and Path(str(file.locate())).is_file():
            (target / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(str(file.locate()), target / file)
