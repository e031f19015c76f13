"""Choose which license to keep when a directory has licenses for different servers.

They cannot be served together, so the error must say which file to remove. All calls block.

The current license is chosen by whether it names this machine, then by its dates, then by file age.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from datetime import date
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.file.signing import read_key
from palclient.licenses.server_host import get_local_hostids, get_server_host
from palclient.licenses.validation import validate_files
from palclient.platforms.addresses import resolve_local_addresses

KEY_FILE = "server.pem"


def choose_license_to_keep(
    licenses: Sequence[LicenseFile], today: date, served: Collection[str] = ()
) -> LicenseFile | None:
    """Choose which of several licenses for different servers to keep on this machine.

    Returns None if none is complete and valid. ``served`` holds the paths of the files that the
    server last used, if known. The criteria are, in order:

    1. The license matches this machine's host ID, ``server.pem`` key and host name.
    2. It was issued later.
    3. It expires later.
    4. It has not been served yet, so the administrator has just added it.
    5. Its file was modified later.
    """
    complete = [file for file in licenses if file.servers and file.features]
    valid = [file for file in complete if not validate_files([file], today=today).errors]
    # `license lint` may run on a machine other than the server, where no host ID matches.
    candidates = [file for file in valid if _find_local_server_lines(file)] or valid
    all_have_issue_dates = all(any(line.issued for line in file.features) for file in candidates)

    def rank(file: LicenseFile) -> tuple[object, ...]:
        issue_date = None
        if all_have_issue_dates:
            issue_date = max(line.issued or date.min for line in file.features)
        expiry = max(line.expiry or date.max for line in file.features)
        is_new = file.path not in served
        return _rank_by_machine_match(file), issue_date, expiry, is_new, _get_mtime(file)

    return max(candidates, key=rank, default=None)


def _find_local_server_lines(file: LicenseFile) -> list[ServerLine]:
    hostids = get_local_hostids(file)
    return [server for server in file.servers if is_hostid_of(server.hostid, hostids)]


def _rank_by_machine_match(file: LicenseFile) -> tuple[bool, bool]:
    """Return ``(key matches, host matches)``, a sort key that favors licenses for this machine.

    The key is read from the ``server.pem`` next to the license. It is assumed to match if that file
    or the SERVER line's ``KEY`` is missing.
    """
    servers = _find_local_server_lines(file)  # Only those whose host ID matches this machine.
    key_matches = True
    with suppress(ConfigError):
        key_path = Path(file.path or "").with_name(KEY_FILE)
        public_key = read_key(str(key_path)).public.hex()
        key_matches = any(server.key in {None, public_key} for server in servers)
    # A specific host ID already proves the match. ANY does not, so check the host name for it.
    host_matches = any(
        server.hostid.upper() != "ANY" or resolve_local_addresses(get_server_host(server))
        for server in servers
    )
    return key_matches, host_matches


def _get_mtime(file: LicenseFile) -> float:
    with suppress(OSError):
        return Path(file.path or "").stat().st_mtime
    return 0.0
