"""The text of "Copy details", which users send to support."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime

from palclient import __version__
from palclient.client.lease import Lease
from palclient.client.sources.local.key_model import StoredLicenseKey, redact_key
from palclient.config import ServerOverride
from palclient.connection_settings import SECRETS
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.services.machine_info import MachineInfo
from palclient.errors import PalError
from palclient.formats.access_key import hide_access_key
from palclient.text.excerpt import escape_unprintable
from palclient.text.timestamps import format_utc


def format_support_details(
    key_service: LicenseKeyService,
    errors: Iterable[PalError | None],
    entered_servers: ServerOverride | None,
    machine_info: MachineInfo,
    lease: Lease | None,
) -> str:
    """Return an English report for support, with all keys redacted. Does not block."""
    request = key_service.request
    holder = request.holder
    stored_key = key_service.stored_key
    fields = {
        "Time": datetime.now().astimezone().isoformat(" ", "seconds"),
        "Program": f"{holder.app}, with palclient {__version__} on {sys.platform}",
        "User": f"{holder.user} on {holder.host}",
        "Computer ID": machine_info.computer_id,
        "Feature": f"{request.label}, version {request.arguments['version']}",
        "License": _describe_lease(lease) if lease else "",
        "License file": request.license_file,
        "Renewal": _describe_renewal(stored_key) if stored_key else "",
    }
    if entered_servers:
        fields["Servers"] = f"{entered_servers.servername} (typed)"
    else:
        fields["Servers"] = machine_info.servers
        fields["Set by"] = machine_info.source
    lines = [f"{name}: {value}" for name, value in fields.items() if value]
    error_lines = [f"{type(error).__name__}: {error}" for error in errors if error is not None]
    if not error_lines and lease is None:
        error_lines = ["No response has been received yet."]
    return escape_unprintable(hide_keys(key_service, "\n".join(lines + error_lines)), keep="\n")


def hide_keys(key_service: LicenseKeyService, text: str) -> str:
    """Replace access keys and license keys with ``***``, since error messages may quote them."""
    secrets = (
        *(key_service.request.arguments.get(setting.argument) for setting in SECRETS),
        *(os.environ.get(setting.variable) for setting in SECRETS),
        *key_service.secrets,
    )
    for secret in secrets:
        if isinstance(secret, str) and secret.strip():
            text = text.replace(secret.strip(), "***")
    stored_keys = key_service.keyring.keys if key_service.keyring else ()
    for license_key in (*key_service.secrets, *(stored.key for stored in stored_keys)):
        text = redact_key(text, license_key)
    return hide_access_key(text)


def _describe_renewal(stored_key: StoredLicenseKey) -> str:
    text = stored_key.outcome.value
    with suppress(ValueError, OverflowError, OSError):
        text += f" on {format_utc(stored_key.completed_at)}"
    return f"{text}\n{stored_key.detail}".rstrip()


def _describe_lease(lease: Lease) -> str:
    """Describe a lease's source, expiry date and state, and why it was lost if it was."""
    if lease.borrowed_until is not None:
        source = f"borrowed until {lease.borrowed_until.isoformat(' ', 'seconds')}"
    elif lease.is_trial:
        source = "trial"
    elif lease.is_local:
        source = "local"
    else:
        source = "from a server"
    text = f"{source}, last day {lease.license_expires or 'none'}, {lease.state.value}"
    try:
        lease.ensure_held()
    except PalError as error:
        text += f"\n{error}"
    return text
