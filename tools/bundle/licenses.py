"""Find the license of each bundled file, through the package that installed it."""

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

PYTHON_PREFIX = Path(sys.base_prefix)
COMMON_LICENSES = Path("/usr/share/common-licenses")
NOTICES = Path(__file__).with_name("notices")
"""License texts that a package omits, in a directory with that package's name."""

_is_license = re.compile(r"(?i)(licen[sc]e|copying|notice)(?!.*\.py[ci]?$)").match


@dataclass(frozen=True, order=True)
class BundledPackage:
    """A package in the bundle.

    ``texts`` are the paths of its license files. ``metadata_text`` is a wheel's METADATA.
    """

    name: str
    version: str
    license_name: str
    texts: tuple[Path, ...]
    metadata_text: str = ""


def find_packages(sources: Iterable[Path]) -> list[BundledPackage]:
    """Return the packages that these files come from. Exits if one has no known license."""
    owners = {_normalize(file): package for file, package in (*_list_conda(), *_list_wheels())}
    python = _describe_python()
    # The interpreter and PyInstaller's bootloader are part of every bundle.
    packages = {python, _describe_wheel(metadata.distribution("pyinstaller"))}

    # Look for each file's owner in conda and the wheels, then in Python itself, then in Debian.
    for source in sources:
        package = owners.get(_normalize(source))
        if package is None and _normalize(source).is_relative_to(_normalize(PYTHON_PREFIX)):
            package = python
        package = package or _find_debian_package(source)
        if package is None or not (package.texts or package.license_name):
            sys.exit(f"The license of {source} is not known. On Linux, build on Debian or Ubuntu.")
        # conda also lists Python as a package. Avoid a duplicate entry.
        packages.add(python if package.name == python.name else package)

    # uvloop links libuv statically, so libuv has no file of its own.
    if any(package.name == "uvloop" for package in packages):
        packages.add(_describe_libuv())
    return sorted(packages)


def describe_etcd(program: Path, version: str) -> BundledPackage:
    """Describe etcd, using the LICENSE and NOTICE next to it, or else the standard Apache text."""
    texts = [path for name in ("LICENSE", "NOTICE") for path in program.parent.glob(name)]
    if not (program.parent / "LICENSE").exists():
        # cryptography is always bundled, and ships an unmodified copy of the same license.
        candidates = _describe_wheel(metadata.distribution("cryptography")).texts
        texts += [next(path for path in candidates if path.name == "LICENSE.APACHE")]
    return BundledPackage("etcd", version, "Apache-2.0", tuple(texts))


def write_licenses(packages: Iterable[BundledPackage], directory: Path) -> None:
    """Copy each package's license files into its own directory, and write INDEX.txt."""
    lines = []
    for package in packages:
        lines.append(
            f"{package.name} {package.version}: {package.license_name or 'see its directory'}\n"
        )
        if not package.texts:
            print(
                f"Warning: {package.name} has no license text. Add it to {NOTICES / package.name}.",
                file=sys.stderr,
            )
        for number, license_file in enumerate(package.texts):
            (directory / package.name).mkdir(parents=True, exist_ok=True)
            is_duplicate = any(path.name == license_file.name for path in package.texts[:number])
            name = f"{number}-{license_file.name}" if is_duplicate else license_file.name
            shutil.copyfile(license_file, directory / package.name / name)
        if package.metadata_text:
            _write_metadata(package, directory / "metadata")
    (directory / "INDEX.txt").write_text("".join(lines), "utf-8")


def _write_metadata(package: BundledPackage, directory: Path) -> None:
    """Let vulnerability scanners find a Python package, whose metadata PyInstaller drops."""
    name = re.sub(r"[-_.]+", "_", package.name)
    dist_info = directory / f"{name}-{package.version}.dist-info"
    dist_info.mkdir(parents=True, exist_ok=True)
    (dist_info / "METADATA").write_bytes(package.metadata_text.encode())


def _normalize(path: Path) -> Path:
    return Path(os.path.normcase(os.path.abspath(path)))  # noqa: PTH100 - must not resolve symlinks


def _describe_python() -> BundledPackage:
    # On Windows this file also has the licenses of the libraries that python.org ships.
    candidates = [
        Path(sysconfig.get_path("stdlib"), "LICENSE.txt"),
        *PYTHON_PREFIX.glob("LICENSE*.txt"),
    ]
    return BundledPackage(
        "python", sys.version.split()[0], "PSF-2.0", tuple(filter(Path.exists, candidates))
    )


def _describe_wheel(wheel: metadata.Distribution) -> BundledPackage:
    # Files in sboms/ list the libraries that are linked into extension modules.
    files = [path for path in wheel.files or () if _is_license(path.name) or "sboms" in path.parts]
    license_name = next(iter(wheel.metadata.get_all("License-Expression") or ()), "")
    paths = tuple(Path(file.locate()) for file in files)
    name = wheel.name.lower()
    texts = paths + _list_notices(name)
    return BundledPackage(
        name, wheel.version, license_name, texts, wheel.read_text("METADATA") or ""
    )


def _list_notices(name: str) -> tuple[Path, ...]:
    return tuple(sorted((NOTICES / name).glob("*")))


def _describe_libuv() -> BundledPackage:
    # uvloop's wheel links libuv statically, but only its sdist has libuv's license files.
    from uvloop import loop

    version = ".".join(map(str, vars(loop)["libuv_get_version"]().to_bytes(3)))
    return BundledPackage("libuv", version, "MIT", _list_notices("libuv"))


def _list_wheels() -> Iterator[tuple[Path, BundledPackage]]:
    """Yield (file, owning package) for every file installed from a wheel."""
    for wheel in metadata.distributions():
        package = _describe_wheel(wheel)
        yield from ((Path(path.locate()), package) for path in wheel.files or ())


def _list_conda() -> Iterator[tuple[Path, BundledPackage]]:
    """Yield (file, owning package) for every file installed by conda."""
    for record in PYTHON_PREFIX.glob("conda-meta/*.json"):
        details = json.loads(record.read_bytes())
        # Under Wine this is a Linux path, which resolves on the current drive.
        texts = Path(details["extracted_package_dir"], "info", "licenses").rglob("*")
        # Some packages have no text, and libuuid has the GPL of other parts of util-linux.
        license_files = _list_notices(details["name"]) or tuple(sorted(filter(Path.is_file, texts)))
        package = BundledPackage(
            details["name"], details["version"], details["license"], license_files
        )
        yield from ((PYTHON_PREFIX / path, package) for path in details["files"])


def _find_debian_package(source: Path) -> BundledPackage | None:
    """Return the Debian package that owns a file, or None if there is none."""
    if not shutil.which("dpkg-query"):
        return None
    # dpkg may list a library under /lib or /usr/lib, which are the same directory.
    owner = _run_dpkg_query("--search", "*" + str(source.resolve()).removeprefix("/usr")).partition(
        ":"
    )[0]
    if not owner:
        return None

    # A Debian copyright file refers to shared license texts by path. Include those too.
    notice = Path("/usr/share/doc", owner, "copyright")
    common_names = re.findall(r"common-licenses/([\w.-]*\w)", notice.read_text("utf-8"))
    license_files = filter(
        Path.exists, [notice, *(COMMON_LICENSES / path for path in sorted(set(common_names)))]
    )
    version = _run_dpkg_query("--show", "--showformat=${Version}\n", owner).partition("\n")[0]
    return BundledPackage(owner, version, "", tuple(license_files))


def _run_dpkg_query(*arguments: str) -> str:
    command = ["dpkg-query", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout
