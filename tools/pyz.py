"""Build the redirect tool as a single file: ``python tools/pyz.py palclient-redirect.pyz``.

The archive contains palclient, without the borrow and fake triad commands. It also contains the
dependencies installed for this Python, with their licenses in ``*.dist-info``.
"""

from __future__ import annotations

import py_compile
import re
import subprocess
import sys
import tempfile
import tomllib
import zipapp
from collections.abc import Iterable, Iterator
from importlib.metadata import Distribution, distribution
from pathlib import Path, PurePath
from shutil import copy

ROOT = Path(__file__).resolve().parents[1]
EXCLUDED_FILES = ("palclient/cli/borrow.py", "palclient/cli/demo.py", "palclient/cli/triad.py")
# httpx only needs anyio for asynchronous requests, which no command sends.
EXCLUDED_PACKAGES = ("anyio",)
MAIN = """\
import sys
if sys.version_info < (3, 11):
    sys.exit("This needs Python 3.11 or later; it was started with %d.%d." % sys.version_info[:2])
from palclient.__main__ import main
sys.exit(main(is_redirect_tool=True))
"""
IMPORT_ALL = """\
import sys
sys.path.insert(0, sys.argv[1])
import httpcore, httpx, platformdirs, tenacity
import palclient.cli.verify, palclient.diagnosis.bundle, palclient.diagnosis.doctor
import palclient.redirect.run_history
palclient.cli.import_commands()
"""


def find_packages(requirements: Iterable[str]) -> Iterator[Distribution]:
    """Yield the installed packages for these requirements, recursively, ignoring extras."""
    for requirement in requirements:
        name = re.split(r"[^\w.-]", requirement)[0]
        if name not in EXCLUDED_PACKAGES and "extra" not in requirement.partition(";")[2]:
            package = distribution(name)
            yield package
            yield from find_packages(package.requires or ())


def list_files(package: Distribution) -> dict[PurePath, Path]:
    """Map archive paths to a package's files. Exit unless it is pure Python and has a license."""
    if "-none-any" not in (package.read_text("WHEEL") or ""):
        sys.exit(f"{package.name} cannot be bundled: it is not pure Python.")
    files = [
        file for file in package.files or () if ".." not in file.parts and file.suffix != ".pyc"
    ]
    if not any(file.name.startswith("LICENSE") for file in files):
        sys.exit(f"{package.name} cannot be bundled: it has no license file.")
    return {file: Path(file.locate()) for file in files}


def list_contents() -> dict[PurePath, Path]:
    """Map archive paths to the files of palclient and its dependencies."""
    contents = {PurePath("LICENSE"): ROOT / "LICENSE"}
    for file in (ROOT / "palclient").rglob("*.py"):
        if (name := file.relative_to(ROOT)).as_posix() not in EXCLUDED_FILES:
            contents[name] = file
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    for package in find_packages(project["dependencies"]):
        contents |= list_files(package)
    return contents


def build(target: Path) -> None:
    """Write the zipapp to ``target``, and check that its commands import without site-packages."""
    with tempfile.TemporaryDirectory() as directory:
        for name, file in list_contents().items():
            Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
            copy(file, Path(directory, name))
            if name.suffix == ".py":
                # Python caches no bytecode for an archive. Other versions ignore this file.
                py_compile.compile(
                    str(file),
                    cfile=str(Path(directory, name).with_suffix(".pyc")),
                    dfile=name.as_posix(),
                    doraise=True,
                    invalidation_mode=py_compile.PycInvalidationMode.CHECKED_HASH,
                )
        Path(directory, "__main__.py").write_text(MAIN, encoding="utf-8")
        zipapp.create_archive(
            directory, target, interpreter="/usr/bin/env python3", compressed=True
        )
    subprocess.run([sys.executable, "-I", "-S", "-c", IMPORT_ALL, target], check=True)


if __name__ == "__main__":
    build(Path(sys.argv[1]))
