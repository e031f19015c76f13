"""Add licenses to ``license_file`` or remove them, preserving the file's other licenses."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import date
from functools import partial
from hashlib import sha256
from pathlib import Path

from palclient.client.arguments import check_keys, check_license_file
from palclient.client.sources.local.license import (
    check_installable,
    explain_damage,
    has_trial_expired,
    read_today,
)
from palclient.errors import ConfigError, LicenseFileError, LocalLicenseRefused, explain
from palclient.licenses.file.feature_lines import FeatureLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.local import find_issue_date
from palclient.licenses.local_merge import (
    list_valid_signatures,
    merge_licenses,
    omit_lines,
    would_lose_lines,
)
from palclient.messages import logs
from palclient.platforms.atomic_write import create_file, replace_file
from palclient.platforms.directories import find_state_directory
from palclient.platforms.file_in_use import retry_while_locked
from palclient.platforms.files import best_effort_lock, make_private_directory

_LOCK_TIMEOUT_S = 10.0


def install_license(
    text: str | bytes,
    *,
    license_file: str | os.PathLike[str],
    publisher_keys: Collection[str],
) -> None:
    """Atomically add a node-locked license or trial to ``license_file``. Blocks on disk I/O.

    The file and its directory are created if needed. Existing lines that are still usable on any
    computer are kept. If the file contains anything other than node-locked licenses, it is backed
    up with the suffix ``.old``. Licenses with a future start date are accepted, and installing a
    trial does not start it. An active lease picks up the license on ``lease.refresh()``, or when
    its current source expires.

    If only some lines are damaged, the rest are installed, and a ``RuntimeWarning`` lists the
    damaged lines in a message suitable for end users.

    Args:
        text: The license contents (not a path), such as a file's bytes or the text of an email.
        license_file: See ``checkout``.
        publisher_keys: See ``checkout``.

    Raises:
        LocalLicenseRefused: The license can never be used on this computer. Nothing is changed.
        ConfigError: An argument is invalid, or the file cannot be written. Nothing is changed.
    """
    keys = check_keys(publisher_keys)
    target = check_license_file(license_file, keys)
    if target is None:
        raise ConfigError("license_file must be a path, got None.")
    content: object = text
    if isinstance(content, str):
        content = content.encode(errors="replace")
    if not isinstance(content, bytes):
        raise ConfigError(
            f"The license must be a str or bytes, not {type(content).__name__}.",
            advice="For a file, pass Path(name).read_bytes().",
        )
    _, new_license = install_into_file(content, target, keys)
    if damage := explain_damage(new_license):
        warnings.warn(damage, RuntimeWarning, stacklevel=2)


def choose_edition(
    source: bytes | Path, editions: Sequence[str], version: str, keys: tuple[bytes, ...]
) -> str:
    """Return the best edition that a license provides, or else the one that explains why not."""
    if len(editions) == 1:
        return editions[0]
    content_or_path = source if isinstance(source, bytes) else str(source)
    refused = []
    for edition in editions:
        try:
            check_installable(content_or_path, edition, version, keys)
        except LocalLicenseRefused as refusal:
            if refusal.cause != "no-line":
                refused.append(edition)
        else:
            return edition
    return (refused or editions)[0]


def install_into_file(
    source: bytes | Path,
    target: str,
    keys: tuple[bytes, ...],
    feature: str = "",
    version: str = "0",
) -> tuple[LicenseFile, LicenseFile]:
    """Merge the license ``source`` into the file ``target``; return the old file and new license.

    If ``feature`` is given, the license must cover it and ``version``. Damaged lines are only
    logged, so the caller must tell the user about them.
    """
    content_or_path = source if isinstance(source, bytes) else str(source)
    new_license = check_installable(content_or_path, feature, version, keys)
    path = Path(target)
    try:
        with _install_lock():
            old_file = _read_installed(path)
            merged = merge_licenses(old_file, new_license, partial(_is_obsolete, new_license, keys))
            if merged is None:
                raise OSError("the existing licenses cannot be merged with the new one")  # noqa: TRY301
            # Check again, because an existing SUPERSEDE line may invalidate the new license.
            new_signatures = list_valid_signatures(new_license)
            check_installable(merged.encode(), feature, version, keys, among=new_signatures)
            if merged != old_file.text:
                _write_with_backup(path, merged, old_file)
    except OSError as error:
        message = f"Could not copy the license to {target}: {explain(error)}."
        raise ConfigError(message, path=target, reason="not-copied") from error
    if damage := explain_damage(new_license):
        logs.write("warning", "%s: %s", target, damage)
    return old_file, new_license


def remove_lines(
    target: str, select_lines: Callable[[LicenseFile], Collection[FeatureLine]]
) -> set[str]:
    """Remove the selected lines from a license file, and return the remaining lines' signatures.

    The file is deleted if no license lines remain. On ConfigError, it is left unchanged.
    """
    path = Path(target)
    try:
        with _install_lock():
            installed = _read_installed(path)
            selected = select_lines(installed)
            has_other_lines = installed.errors or len(selected) < len(installed.features)
            if selected and has_other_lines:
                replace_file(target, omit_lines(installed, selected).encode())
            elif selected:
                # A file with only comments would be reported as unreadable, so delete it. Delete a
                # symlink too, because a license cannot be installed through a dangling link.
                for file_or_link in {path.resolve(), path}:
                    retry_while_locked()(file_or_link.unlink, missing_ok=True)
    except OSError as error:
        message = f"Could not remove the license from {target}: {explain(error)}."
        raise ConfigError(message, path=target, reason="not-copied") from error
    return {line.sign or "" for line in installed.features if line not in selected}


@contextmanager
def _install_lock() -> Iterator[None]:
    """Serialize changes to license files across this user's processes, to prevent lost updates.

    This is best-effort: if the lock cannot be created or acquired in time, the block runs anyway.
    """
    with ExitStack() as stack:
        with suppress(OSError, ConfigError):
            directory = find_state_directory("palclient") / "local"
            make_private_directory(directory)
            lock_file = stack.enter_context(open(directory / "install.lock", "ab"))
            stack.enter_context(best_effort_lock(lock_file, _LOCK_TIMEOUT_S))
        yield


def _write_with_backup(path: Path, text: str, old_file: LicenseFile) -> None:
    """Write a license file, first backing up the old one if any of its content would be lost."""
    # An existing file that is not text has no lines to compare, and would be lost entirely.
    needs_backup = would_lose_lines(old_file, text) if old_file.text else path.exists()
    if needs_backup and (old_content := path.read_bytes()):
        backup_path = f"{path}.{sha256(old_content).hexdigest()[:8]}.old"
        with suppress(FileExistsError):
            create_file(backup_path, old_content)
        message = "%s contained lines that are not node-locked licenses; saved a backup to %s"
        logs.write("warning", message, path, backup_path)
    path.parent.mkdir(parents=True, exist_ok=True)
    write_file = replace_file if path.exists() else create_file
    write_file(str(path), text.encode())


def _read_installed(path: Path) -> LicenseFile:
    """Read the installed license file, treating a missing file as empty.

    Raises OSError if it exists but cannot be read, because overwriting it would lose its licenses.
    """
    try:
        return read_license_file(path)
    except LicenseFileError as error:
        cause = error.__cause__
        if isinstance(cause, OSError) and not isinstance(cause, FileNotFoundError):
            raise cause from None
        return LicenseFile()


def _is_obsolete(new_license: LicenseFile, keys: tuple[bytes, ...], line: FeatureLine) -> bool:
    """Return whether an installed line can be dropped when ``new_license`` is installed.

    This applies to an expired line, and to a used-up trial of a feature that is now licensed.
    """
    # Do not trust the clock alone: if it is set ahead, a paid license could be deleted. The line
    # must have expired both by today and by the new license's issue date.
    issue_dates = filter(None, map(find_issue_date, new_license.features))
    issue_date = max(issue_dates, default=date.min)
    if line.is_expired(min(issue_date, read_today())):
        return True
    is_replaced = any(new_line.name == line.name for new_line in new_license.features)
    return is_replaced and has_trial_expired(line, keys)
