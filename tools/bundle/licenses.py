"""Find the license of each file that goes into the bundle, by the package that has installed it."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

BASE = Path(sys.base_prefix)
COMMON_LICENSES = Path("/usr/share/common-licenses")

_is_license = re.compile(r"(?i)(licen[sc]e|copying|notice)(?!.*\.py[ci]?$)").match


@dataclass(frozen=True, order=True)
class Part:
    """A package in the bundle. ``terms`` names its license, and ``texts`` are the files of that."""

    name: str
    version: str
    terms: str
    texts: tuple[Path, ...]


def find_parts(sources: Iterable[Path]) -> list[Part]:
    """Return the packages that these files come from. Exits if one has no known license."""
    owners = {_key(file): part for file, part in (*_list_conda(), *_list_wheels())}
    python = _describe_python()
    parts = {python, _describe_wheel(metadata.distribution("pyinstaller"))}
    for source in sources:
        part = owners.get(_key(source))
        if part is None and _key(source).is_relative_to(_key(BASE)):
            part = python
        part = part or _ask_dpkg(source)
        if part is None or not (part.texts or part.terms):
            sys.exit(f"The license of {source} is not known. On Linux, build on Debian or Ubuntu.")
        parts.add(python if part.name == python.name else part)
    if any(part.name == "uvloop" for part in parts):
        parts.add(_describe_libuv())
    return sorted(parts)


def describe_etcd(program: Path, version: str) -> Part:
    """Return etcd with the LICENSE and NOTICE beside it, or else with the text of its license."""
    texts = [each for name in ("LICENSE", "NOTICE") for each in program.parent.glob(name)]
    if not (program.parent / "LICENSE").exists():
        # cryptography is always in the bundle, and has the unchanged text of the same license.
        others = _describe_wheel(metadata.distribution("cryptography")).texts
        texts += [next(each for each in others if each.name == "LICENSE.APACHE")]
    return Part("etcd", version, "Apache-2.0", tuple(texts))


def write_licenses(parts: Iterable[Part], folder: Path) -> None:
    """Write a folder for each package, and a list of all."""
    lines = []
    for part in parts:
        lines.append(f"{part.name} {part.version}: {part.terms or 'see its folder'}\n")
        for number, text in enumerate(part.texts):
            (folder / part.name).mkdir(parents=True, exist_ok=True)
            is_taken = any(each.name == text.name for each in part.texts[:number])
            name = f"{number}-{text.name}" if is_taken else text.name
            shutil.copyfile(text, folder / part.name / name)
    (folder / "INDEX.txt").write_text("".join(lines), "utf-8")


def _key(path: Path) -> Path:
    return Path(os.path.normcase(os.path.abspath(path)))  # noqa: PTH100 - links stay as they are


def _describe_python() -> Part:
    # On Windows this file also has the licenses of the libraries that python.org ships.
    places = [Path(sysconfig.get_path("stdlib"), "LICENSE.txt"), *BASE.glob("LICENSE*.txt")]
    return Part("python", sys.version.split()[0], "PSF-2.0", tuple(filter(Path.exists, places)))


def _describe_wheel(wheel: metadata.Distribution) -> Part:
    # The lists in sboms name what is linked into an extension module.
    files = [each for each in wheel.files or () if _is_license(each.name) or "sboms" in each.parts]
    terms = next(iter(wheel.metadata.get_all("License-Expression") or ()), "")
    return Part(wheel.name.lower(), wheel.version, terms, tuple(Path(e.locate()) for e in files))


def _describe_libuv() -> Part:
    # The wheel of uvloop has libuv linked in, but only its source package has these texts.
    from uvloop import loop

    version = ".".join(map(str, vars(loop)["libuv_get_version"]().to_bytes(3)))
    return Part("libuv", version, "MIT", tuple(sorted(Path(__file__).with_name("libuv").iterdir())))


def _list_wheels() -> Iterator[tuple[Path, Part]]:
    for wheel in metadata.distributions():
        part = _describe_wheel(wheel)
        yield from ((Path(each.locate()), part) for each in wheel.files or ())


def _list_conda() -> Iterator[tuple[Path, Part]]:
    for record in BASE.glob("conda-meta/*.json"):
        facts = json.loads(record.read_bytes())
        # Under Wine this is a path of Linux, which is on the drive of the current folder.
        texts = Path(facts["extracted_package_dir"], "info", "licenses").rglob("*")
        found = tuple(sorted(filter(Path.is_file, texts)))
        part = Part(facts["name"], facts["version"], facts["license"], found)
        yield from ((BASE / each, part) for each in facts["files"])


def _ask_dpkg(source: Path) -> Part | None:
    if not shutil.which("dpkg-query"):
        return None
    # dpkg knows a library under /lib or under /usr/lib, which are one folder.
    owner = _query("--search", "*" + str(source.resolve()).removeprefix("/usr")).partition(":")[0]
    if not owner:
        return None
    notice = Path("/usr/share/doc", owner, "copyright")
    named = re.findall(r"common-licenses/([\w.-]*\w)", notice.read_text("utf-8"))
    texts = filter(Path.exists, [notice, *(COMMON_LICENSES / each for each in sorted(set(named)))])
    version = _query("--show", "--showformat=${Version}\n", owner).partition("\n")[0]
    return Part(owner, version, "", tuple(texts))


def _query(*words: str) -> str:
    command = ["dpkg-query", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout
