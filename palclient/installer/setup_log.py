"""Report an installation's result in ``NAME-setup.log``, and failures on standard error too."""

from __future__ import annotations

import os
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from palclient.connection_settings import ACCESS_KEY, CA_FILE, PROXY
from palclient.errors import PalError, explain
from palclient.installer.decision import Decision, Reason
from palclient.installer.source_file import KEYS
from palclient.messages import logs
from palclient.messages.secrecy import hide_secrets
from palclient.platforms.atomic_write import create_file
from palclient.text.excerpt import escape_unprintable

LOG_SUFFIX = "-setup.log"
_OVERRULED_INPUT = frozenset({Reason.OLD_INPUT, Reason.REDIRECTED, Reason.NO_RECORD})
_APPLY_ADVICE = (
    "To apply the whole input, delete the INI file and apply it again. To change only the servers,"
    " use palclient redirect."
)


def describe_decision(decision: Decision) -> list[str]:
    """Return one line for each setting that is given or present."""
    lines = []
    for key in filter(decision.reasons.__contains__, KEYS):
        reason = decision.reasons[key]
        verb = "Kept"
        if key in decision.changes:
            verb = "Set"
        elif reason is Reason.SAME_VALUE:
            verb = "Unchanged"
        lines.append(f"{verb} {key} {_describe_value(key, decision)}: {reason.value}.")
    before = decision.before
    # A value that names no file is never quoted, because it may contain a secret.
    if CA_FILE.key in (decision.changes.keys() & before.values.keys()) - before.unusable:
        lines.append(f"The previous CAFILE was {before.values[CA_FILE.key]}.")
    if _OVERRULED_INPUT.intersection(decision.reasons.values()):
        lines.append(_APPLY_ADVICE)
    return lines


def _describe_value(key: str, decision: Decision) -> str:
    """Return a setting's resulting value, unless it is or may contain a secret."""
    value = decision.changes.get(key, decision.before.values.get(key, ""))
    if not value:
        return "(blank)"
    is_restored = key == CA_FILE.key and decision.reasons[key] is Reason.SAME_VALUE
    if key in decision.before.unusable and key not in decision.changes and not is_restored:
        return "(file not found)" if key == CA_FILE.key else "(invalid)"
    is_proxy_url = key == PROXY.key and "://" in value
    return "(hidden)" if key == ACCESS_KEY.key or is_proxy_url else value


def describe_failure(error: Exception) -> list[str]:
    """Return the lines that explain why the installation fails."""
    if isinstance(error, PalError):
        text = str(error)
    elif isinstance(error, OSError) and error.filename:
        text = f"Cannot write {error.filename2 or error.filename}: {explain(error)}."
    else:
        text = hide_secrets(f"{type(error).__name__}: {explain(error)}")
    return ["Failed to apply the license settings:", *(f"  {line}" for line in text.split("\n"))]


def print_failure(lines: list[str]) -> None:
    """Print to standard error, if there is one that works."""
    with suppress(Exception):
        logs.print_input_warning("\n".join(lines))


def write_log(target: Path, lines: list[str]) -> None:
    """Replace the log beside the target. A failure to do so does not fail the installation."""
    path = target.with_name(target.name[: -len(".ini")] + LOG_SUFFIX)
    heading = f"{datetime.now().astimezone():%Y-%m-%d %H:%M:%S %z}: license settings for {target}"
    text = "".join(escape_unprintable(line, keep="\t") + os.linesep for line in (heading, *lines))
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        # Never write through a link, which an ordinary user may have put there.
        path.unlink(missing_ok=True)
        create_file(str(path), text.encode())
    except (OSError, ValueError) as error:  # ValueError: a NUL in the path
        print_failure([f"Cannot write {path}: {explain(error)}."])
