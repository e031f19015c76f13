"""``make bundle``: build ``dist/palserver-VERSION-SYSTEM.zip`` for the current platform."""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from palclient import __version__
from tools.bundle.glibc import MIN_GLIBC, find_incompatible_binaries
from tools.bundle.licenses import BundledPackage, describe_etcd, find_packages, write_licenses
from tools.bundle.openssl import remove_build_path

HERE = Path(__file__).parent
ROOT = HERE.parents[1]


def platform_name() -> str:
    """Return ``linux`` or ``windows``, followed by the architecture unless it is x86-64."""
    system = platform.system().lower()
    architecture = platform.machine().lower()
    return system if architecture in {"x86_64", "amd64", ""} else f"{system}-{architecture}"


def write_zip(directory: Path, target: Path) -> str:
    """Zip a directory with modes that let a service account read it, regardless of the umask."""
    for path in (directory, *directory.rglob("*")):
        path.chmod(0o755 if path.stat().st_mode & stat.S_IXUSR else 0o644)
    return shutil.make_archive(str(target), "zip", directory.parent, directory.name)


def find_etcd(path: Path) -> tuple[Path, BundledPackage]:
    """Return the etcd executable at or in ``path``, and its license details. Exit if invalid."""
    program = Path(shutil.which("etcd", path=path) or path).absolute()
    try:
        result = subprocess.run(
            [program, "--version"], capture_output=True, timeout=60, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"ETCD must be the program etcd for this system, or its directory: {error}")
    if not (version := re.match(rb"etcd Version: (\S+)", result.stdout)):
        sys.exit(f"ETCD must be the program etcd, and {program} does not call itself so.")
    return program, describe_etcd(program, version[1].decode())


def check_glibc(directory: Path, required: str | None) -> None:
    """Exit if the bundle needs a newer glibc than ``required``.

    If ``required`` is None, compare with the oldest supported version, and only warn.
    """
    if too_new := find_incompatible_binaries(directory, required or MIN_GLIBC):
        lines = "\n".join(f"    {line}" for line in too_new)
        problem = (
            f"The zip would not start with glibc {required or MIN_GLIBC}:\n{lines}\n"
            "With micromamba on the PATH, `make bundle` uses a compatible Python. Use an official"
            " etcd release instead of a system package. To accept a newer glibc, run:"
            " make bundle GLIBC=VERSION"
        )
        if required:
            sys.exit(problem)
        print(f"Warning: {problem}", file=sys.stderr)


def omit_foreign_c_runtime(sources: Iterable[Path], directory: Path) -> list[Path]:
    """Delete another program's Universal C Runtime from the bundle. Return the other sources.

    python.org's Python has no copy, because Windows 10 includes one. PyInstaller then takes these
    libraries from any program on the PATH, such as Java.
    """
    remaining = []
    for source in sources:
        is_c_runtime = re.fullmatch(r"(?i)(api-ms-win-.*|ucrtbase)\.dll", source.name)
        if is_c_runtime and not source.is_relative_to(sys.base_prefix):
            for copy in list(directory.rglob(source.name)):
                copy.unlink()
        else:
            remaining.append(source)
    return remaining


def parse_arguments() -> argparse.Namespace:
    """Parse and validate the command line."""
    parser = argparse.ArgumentParser(prog="python -m tools.bundle", description=__doc__)
    parser.add_argument("--etcd", type=Path, metavar="PATH", help="put this etcd into the zip")
    parser.add_argument("--glibc", metavar="VERSION", help="fail if a newer C library is needed")
    options = parser.parse_args()
    if options.glibc and not re.fullmatch(r"\d+\.\d+", options.glibc):
        parser.error(f"GLIBC must be a version such as {MIN_GLIBC}, got {options.glibc!r}.")
    return options


def main() -> None:
    """Freeze the programs, add the licenses, and write the zip."""
    options = parse_arguments()
    etcd = find_etcd(options.etcd.expanduser()) if options.etcd else None
    build_dir = ROOT / "build" / f"bundle-{platform_name()}"
    shutil.rmtree(build_dir, ignore_errors=True)
    path_flags = ["--workpath", str(build_dir / "work"), "--distpath", str(build_dir)]
    freeze = [sys.executable, "-m", "PyInstaller", *path_flags, str(HERE / "bundle.spec")]
    env = os.environ | {"PYI_LOG_LEVEL": "WARN"}
    is_linux_conda = sys.platform == "linux" and Path(sys.base_prefix, "conda-meta").exists()
    if is_linux_conda:
        # Wheels need libgcc, which PyInstaller would copy from the system instead of conda. It also
        # warns repeatedly that the virtual environment is not a conda environment.
        env |= {"LD_LIBRARY_PATH": f"{sys.base_prefix}/lib", "PYI_LOG_LEVEL": "ERROR"}
    subprocess.run(freeze, env=env, check=True)
    if is_linux_conda:
        remove_build_path(build_dir / "palserver")

    project_dirs = [
        build_dir,
        HERE,
        *(ROOT / name for name in ("palclient", "palserver", "fakeserver")),
    ]
    sources = omit_foreign_c_runtime(
        map(Path, json.loads((build_dir / "sources.json").read_bytes())), build_dir / "palserver"
    )
    third_party_files = [
        source for source in sources if not any(map(source.is_relative_to, project_dirs))
    ]
    metadata_text = f"Metadata-Version: 2.1\nName: palclient\nVersion: {__version__}\n"
    packages = [
        BundledPackage("palclient", __version__, "MIT", (ROOT / "LICENSE",), metadata_text),
        *find_packages(third_party_files),
    ]
    if etcd is not None:
        # The server looks for etcd next to its own executable.
        shutil.copy(etcd[0], build_dir / "palserver" / f"etcd{'.exe' * (sys.platform == 'win32')}")
        packages.append(etcd[1])
    if sys.platform == "linux":
        check_glibc(build_dir / "palserver", options.glibc)
    write_licenses(packages, build_dir / "palserver" / "licenses")
    shutil.copy(HERE / "README.txt", build_dir / "palserver")

    target = ROOT / "dist" / f"palserver-{__version__}-{platform_name()}"
    print(f"{write_zip(build_dir / 'palserver', target)} is ready.")


if __name__ == "__main__":
    main()
