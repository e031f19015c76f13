"""Put the license file that a user has chosen in the place of ``license_file``."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

from palclient.atomic_write import create_file, replace_file
from palclient.client.local_license import find_license
from palclient.errors import ConfigError, LicenseFileError, LocalLicenseRefused, explain
from palclient.licenses.file.reader import read_license_file

# A license that is refused for one of these causes may be good on another day.
_PASSING = frozenset({"not-started", "clock", "state"})


def install_license(
    chosen: Path, target: Path, feature: str, version: str, keys: tuple[bytes, ...]
) -> None:
    """Copy ``chosen`` to ``target`` in one step, if it licenses the feature. Blocks.

    If ``target`` has a good license, as for another feature, the new one is added to it.

    Raises:
        LocalLicenseRefused: The chosen file is no license for this. Nothing is changed.
        ConfigError: ``target`` cannot be written. Nothing is changed.
    """
    find_license(chosen, feature, version, keys)
    try:
        content = chosen.read_bytes()
        if (kept := _list_good(target, keys)) and (old := target.read_bytes()) != content:
            content = old + b"\n" + content.removeprefix(b"\xef\xbb\xbf")
        with TemporaryDirectory() as folder:
            (draft := Path(folder, target.name)).write_bytes(content)
            find_license(draft, feature, version, keys)
            if not kept <= _list_good(draft, keys):
                raise OSError("its licenses cannot be combined with the new one")  # noqa: TRY301
        target.parent.mkdir(parents=True, exist_ok=True)
        (replace_file if target.exists() else create_file)(str(target), content)
    except OSError as error:
        raise ConfigError(
            f"{chosen} is not copied to {target}: {explain(error)}.",
            path=str(target),
            reason="not-copied",
        ) from error


def _list_good(path: Path, keys: tuple[bytes, ...]) -> set[str]:
    """Return the features for which a file has a license that must not be lost."""
    try:
        features = {line.name for line in read_license_file(path).features}
    except LicenseFileError as error:
        if isinstance(error.__cause__, PermissionError):
            raise error.__cause__ from None
        return set()
    return {feature for feature in features if _is_good(path, feature, keys)}


def _is_good(path: Path, feature: str, keys: tuple[bytes, ...]) -> bool:
    try:
        find_license(path, feature, "0", keys)
    except LocalLicenseRefused as refusal:
        return refusal.cause in _PASSING
    return True
