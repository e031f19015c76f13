"""Find the license files and the options file of a server on its disk. All calls block."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from palclient.errors import LicenseFileError, explain
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.options.reader import is_options_text

SUFFIXES = (".dat", ".lic")


def read_licenses(paths: Iterable[str | os.PathLike[str]]) -> list[LicenseFile]:
    """Read each file once. A folder stands for its ``*.dat`` and ``*.lic`` files, by name.

    Raises:
        LicenseFileError: A file cannot be read, or a folder has no license file.
    """
    files: list[LicenseFile] = []
    for path in [os.fspath(each) for each in paths]:
        if not _is_folder(Path(path)):
            files.append(read_license_file(path))
            continue
        found = [read_license_file(each) for each in list_licenses(path)]
        # An options file may be called options.dat.
        found = [each for each in found if each.features or not is_options_text(each.text)]
        if not found:
            advice = "Put the license there, with a name that ends in .dat or .lic."
            raise LicenseFileError(f"{path} has no license file.", path=path, advice=advice)
        files += found
    return list({Path(each.path or "").absolute(): each for each in files}.values())


def find_main(
    paths: Sequence[str | os.PathLike[str]], licenses: Sequence[LicenseFile]
) -> LicenseFile | None:
    """Return the file that is named last, if it is a whole license; see `judge_files`."""
    last = Path(paths[-1]).absolute()
    whole = (each for each in licenses if each.servers and each.features)
    return next((each for each in whole if Path(each.path or "").absolute() == last), None)


def list_licenses(folder: str) -> list[str]:
    """Return the files that a folder stands for. Raises LicenseFileError."""
    try:
        paths = sorted(Path(folder).iterdir(), key=str)
    except OSError as error:
        what = f"{folder}: cannot be read: {explain(error)}."
        raise LicenseFileError(what, path=folder, advice="Check its permissions.") from error
    # Editors and macOS leave hidden files beside the real ones.
    paths = [path for path in paths if path.suffix.lower() in SUFFIXES and path.name[0] != "."]
    return [str(path) for path in paths if not _is_folder(path)]


def _is_folder(path: Path) -> bool:
    with suppress(OSError):  # reading it says why
        return path.is_dir()
    return False


def find_options(licenses: Sequence[LicenseFile]) -> str | None:
    """Return the file that a VENDOR line names, or else VENDOR.opt beside a license, if any.

    Raises:
        LicenseFileError: There are several.
    """
    named, usual = list_options(licenses)
    paths = sorted({*named, *filter(os.path.exists, usual)})
    if len(paths) > 1:
        raise LicenseFileError(
            f"The vendors of {licenses[0].path} have several options files: {', '.join(paths)}.",
            advice="Join them into one, and name it: --options FILE",
        )
    return paths[0] if paths else None


def list_options(licenses: Sequence[LicenseFile]) -> tuple[list[str], list[str]]:
    """Return the options files that VENDOR lines name, and where those of other vendors may be."""
    lines = [(Path(file.path or "").parent, each) for file in licenses for each in file.vendors]
    named = [str(folder / each.options) for folder, each in lines if each.options]
    has_own = {each.name for _, each in lines if each.options}
    usual = [str(f / f"{each.name}.opt") for f, each in lines if each.name not in has_own]
    return named, list(dict.fromkeys(usual))


def explain_no_options(licenses: Sequence[LicenseFile]) -> Iterator[str]:
    """Name the files that look like the options file and are not read. The texts have no path."""
    for path in map(Path, list_options(licenses)[1]):
        name = path.name
        similar = re.compile(rf"{re.escape(name[:-4])}(?![\w-]).*opt", re.IGNORECASE)
        with suppress(OSError):
            if path.is_symlink():
                yield f"No rule is in force: {name} is a link to a file that does not exist."
            elif others := sorted(e.name for e in path.parent.iterdir() if similar.match(e.name)):
                yield f"No rule is in force: {others[0]} is not read; its name must be {name}."
