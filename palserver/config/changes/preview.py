"""What a reread's preview adds to its report: the changed rules, and a digest of the files."""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections import Counter
from pathlib import Path

from palclient.messages.secrecy import hide_secrets
from palclient.text.excerpt import escape_unprintable
from palserver.config.changes.comparison import ConfigSummary
from palserver.config.files.fingerprint import list_config_paths
from palserver.config.files.loader import LoadedConfigFiles

MAX_RULES_SHOWN = 200
MAX_RULE_LENGTH = 2_000

# Some files hold secrets, which an unkeyed digest would let its reader guess.
_DIGEST_KEY = secrets.token_bytes(32)


def digest_files(files: LoadedConfigFiles) -> str:
    """Return a value that changes with the content of any configuration file. Blocks.

    It also covers what was loaded, because a file may have been replaced since then.
    """
    options = files.sources.options_source.on_disk
    loaded = (
        [license_file.text for license_file in files.sources.licenses],
        options and options.text,
        sorted(files.access_keys),
        files.certificates,
        files.settings,
    )
    on_disk = [(path, _hash_file(Path(path))) for path in list_config_paths(files)]
    return hmac.digest(_DIGEST_KEY, ascii((loaded, on_disk)).encode(), "sha256").hex()


def _hash_file(path: Path) -> str:
    try:
        if not path.is_file():  # Reading a pipe would block.
            return ""
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()
    except (OSError, ValueError):
        return ""


def list_changed_rules(old: ConfigSummary, new: ConfigSummary) -> dict[str, list[str]]:
    """Return the ``added`` and ``removed`` lines of the options file, without any keys."""
    old_rules = Counter(old.rules)
    new_rules = Counter(new.rules)
    return {
        "added": _format_rules(list((new_rules - old_rules).elements())),
        "removed": _format_rules(list((old_rules - new_rules).elements())),
    }


def _format_rules(rules: list[str]) -> list[str]:
    lines = [
        escape_unprintable(hide_secrets(rule), limit=MAX_RULE_LENGTH)
        for rule in rules[:MAX_RULES_SHOWN]
    ]
    if len(rules) > MAX_RULES_SHOWN:
        lines.append(f"... and {len(rules) - MAX_RULES_SHOWN} more")
    return lines
