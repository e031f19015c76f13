"""Build ``dist/palserver-VERSION-SYSTEM.zip`` for the system that runs this: ``make bundle``."""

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
from pathlib import Path

from palclient import __version__
from tools.bundle.glibc import OLDEST, find_too_new
from tools.bundle.licenses import Part, describe_etcd, find_parts, write_licenses

HERE = Path(__file__).parent
ROOT = HERE.parents[1]


def name_system() -> str:
    """Return ``linux`` or ``windows``; on other processors than x86-64, with the processor."""
    system, processor = platform.system().lower(), platform.machine().lower()
    return system if processor in {"x86_64", "amd64", ""} else f"{system}-{processor}"


def write_zip(folder: Path, target: Path) -> str:
    """Pack a folder so that the account of a service can read it, whatever the builder's umask."""
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o755 if path.stat().st_mode & stat.S_IXUSR else 0o644)
    return shutil.make_archive(str(target), "zip", folder.parent, folder.name)


def find_etcd(given: Path) -> tuple[Path, Part]:
    """Return the program etcd, which may be given by its folder, and its license. Exits."""
    program = Path(shutil.which("etcd", path=given) or given).absolute()
    try:
        said = subprocess.run([program, "--version"], capture_output=True, timeout=60, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"ETCD must be the program etcd for this system, or its folder: {error}")
    if not (version := re.match(rb"etcd Version: (\S+)", said.stdout)):
        sys.exit(f"ETCD must be the program etcd, and {program} does not call itself so.")
    return program, describe_etcd(program, version[1].decode())


def check_glibc(folder: Path, required: str | None) -> None:
    """Exit if the bundle needs a newer glibc than ``required``; without that, only warn."""
    if too_new := find_too_new(folder, required or OLDEST):
        lines = "\n".join(f"    {line}" for line in too_new)
        problem = (
            f"The zip would not start with glibc {required or OLDEST}:\n{lines}\n"
            "With micromamba on the PATH, `make bundle` takes a Python that fits. Take etcd from"
            " its own release, not from a package of this system. Or accept a newer C library:"
            " make bundle GLIBC=VERSION"
        )
        if required:
            sys.exit(problem)
        print(f"Warning: {problem}", file=sys.stderr)


def read_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="python -m tools.bundle", description=__doc__)
    parser.add_argument("--etcd", type=Path, metavar="PATH", help="put this etcd into the zip")
    parser.add_argument("--glibc", metavar="VERSION", help="fail if a newer C library is needed")
    given = parser.parse_args()
    if given.glibc and not re.fullmatch(r"\d+\.\d+", given.glibc):
        parser.error(f"GLIBC must be a version such as {OLDEST}, got {given.glibc!r}.")
    return given


def main() -> None:
    """Freeze the programs, add the licenses, and write the zip."""
    given = read_arguments()
    etcd = find_etcd(given.etcd.expanduser()) if given.etcd else None
    work = ROOT / "build" / f"bundle-{name_system()}"
    shutil.rmtree(work, ignore_errors=True)
    places = ["--workpath", str(work / "work"), "--distpath", str(work)]
    freeze = [sys.executable, "-m", "PyInstaller", *places, str(HERE / "bundle.spec")]
    env = os.environ | {"PYI_LOG_LEVEL": "WARN"}
    if sys.platform == "linux" and Path(sys.base_prefix, "conda-meta").exists():
        # Wheels need libgcc, which PyInstaller would take from this system, not from conda. It
        # also warns twenty times that a virtual environment is no environment of conda.
        env |= {"LD_LIBRARY_PATH": f"{sys.base_prefix}/lib", "PYI_LOG_LEVEL": "ERROR"}
    subprocess.run(freeze, env=env, check=True)

    own = [work, HERE, *(ROOT / name for name in ("palclient", "palserver", "fakeserver"))]
    sources = map(Path, json.loads((work / "sources.json").read_bytes()))
    foreign = [each for each in sources if not any(map(each.is_relative_to, own))]
    parts = [Part("palclient", __version__, "MIT", (ROOT / "LICENSE",)), *find_parts(foreign)]
    if etcd is not None:
        # The server looks for this name beside itself.
        shutil.copy(etcd[0], work / "palserver" / f"etcd{'.exe' * (sys.platform == 'win32')}")
        parts.append(etcd[1])
    if sys.platform == "linux":
        check_glibc(work / "palserver", given.glibc)
    write_licenses(parts, work / "palserver" / "licenses")
    shutil.copy(HERE / "README.txt", work / "palserver")

    target = ROOT / "dist" / f"palserver-{__version__}-{name_system()}"
    print(f"{write_zip(work / 'palserver', target)} is ready.")


if __name__ == "__main__":
    main()
