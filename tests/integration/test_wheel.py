"""Install the wheel into a separate environment and use it from another folder.

The environments start empty. What the metadata of the wheel requires is copied from the environment
of the tests, distribution by distribution. So the tests need no network, take seconds, and find a
dependency that is not declared.
"""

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

pytestmark = [pytest.mark.long, pytest.mark.real]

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

    def run(self, *command: str | Path) -> str:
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
            timeout=30,
        )
        assert (done.returncode, done.stderr) == (0, ""), (
            f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        )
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


@pytest.fixture(scope="module")
def plain(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Installed:
    """Without any extra."""
    return install(wheel, frozenset({""}), tmp_path_factory.mktemp("plain"))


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


def test_both_packages_are_installed_with_their_types(plain: Installed) -> None:
    """Type checkers read both packages (PEP 561)."""
    found = plain.python("""
        from importlib.util import find_spec
        for name in ("palclient", "fakeserver"):
            print(*find_spec(name).submodule_search_locations)
    """).split()
    assert found == [str(plain.packages / "palclient"), str(plain.packages / "fakeserver")]
    assert all(
        (plain.packages / name / "py.typed").is_file() for name in ("palclient", "fakeserver")
    )


def test_the_wheel_contains_nothing_else(plain: Installed) -> None:
    """No tests and no tools."""
    (record,) = plain.packages.glob("palclient-*.dist-info/RECORD")
    tops = {
        line.partition("/")[0]
        for line in record.read_text(encoding="utf-8").splitlines()
        if not line.startswith("..")
    }
    assert tops == {"palclient", "palserver", "fakeserver", record.parent.name}


def test_every_module_of_the_client_imports_without_an_extra(plain: Installed) -> None:
    """Only ``palclient.qt`` and the integrations need more."""
    names = plain.python("""
        import importlib, palclient, pkgutil, sys
        foreign = ".platforms.posix" if sys.platform == "win32" else ".platforms.windows."
        for module in pkgutil.walk_packages(palclient.__path__, "palclient."):
            # Only palserver imports the second, and its extra has pywin32.
            if foreign in module.name or module.name.endswith(".windows.services"):
                continue
            try:
                importlib.import_module(module.name)
            except palclient.ConfigError as error:
                assert "needs Qt" in str(error), error
            except ModuleNotFoundError as error:
                assert module.name.startswith("palclient.integrations."), module.name
                assert error.name in {"dask", "distributed", "ray"}, error
            print(module.name)
    """).split()
    assert {"palclient.client.client", "palclient.cli.demo"} <= set(names)


def test_the_console_script_prints_its_help(plain: Installed) -> None:
    """Without any extra."""
    assert "demo" in plain.run(plain.programs / "palclient", "--help")


def test_an_installed_client_and_triad_work_together(plain: Installed) -> None:
    """With the triad's processes."""
    said = plain.python("""
        from fakeserver import FakeTriad
        from palclient import checkout

        with FakeTriad(features={"RISK_IND80": 5}) as triad:
            triad.wait_for_master(timeout=10)
            with checkout("RISK_IND80", servers=triad.servername) as lease:
                print(lease.state.name)
    """)
    assert said.split() == ["HELD"]
