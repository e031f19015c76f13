"""Read the file of ``--access-keys``. No message quotes a line of it."""

from __future__ import annotations

import re
from pathlib import Path

from palclient.errors import ConfigError
from palclient.formats.access_key import is_sendable
from palclient.text.decoding import decode, error_at, split_text
from palclient.text.source import FileKind, read_source
from palserver.model.alerts import Alert
from palserver.site.settings import Settings
from palserver.wire.guard import digest_key

LEAST_CHARACTERS = 16

_FILE = FileKind(content="access keys", limit_bytes=1 << 20, error=ConfigError, save_as="UTF-8")
_ADVICE = "Write one key on each line. `openssl rand -hex 16` prints a good one."


def read_access_keys(path: Path | None) -> frozenset[bytes]:
    """Return the digests of the keys; none without a file. Blocks. Raises ConfigError."""
    if path is None:
        return frozenset()
    text = "".join(decode([read_source(path, _FILE)[0]], str(path)))
    keys = set()
    for number, line in enumerate(split_text(text), start=1):
        key = line.strip()
        if not key or key.startswith("#"):
            continue
        if len(key) < LEAST_CHARACTERS:
            what = f"an access key must have at least {LEAST_CHARACTERS} characters"
            raise error_at(str(path), number, what, _ADVICE)
        if not is_sendable(key):
            what = "an access key must be one word of ASCII letters, digits and signs"
            raise error_at(str(path), number, what, f"{_ADVICE} A comment needs its own line.")
        if re.fullmatch(r"""(?i)\w*ACCESS_KEY=.+|".+"|'.+'""", key):
            what = "an access key must stand alone, without quotes or the name of a setting"
            raise error_at(str(path), number, what, _ADVICE)
        keys.add(digest_key(key.encode()))
    if not keys:
        raise ConfigError(f"{path} has no access key.", path=str(path), advice=_ADVICE)
    return frozenset(keys)


def key_alerts(settings: Settings) -> list[Alert]:
    """Warn if the keys travel without TLS. A reverse proxy is expected to provide it."""
    if not settings.access_keys:
        return []
    if settings.tls_cert and settings.allow_plain:
        advice = "Give all clients TLS=yes, remove --allow-plain, and then change the keys."
    elif settings.tls_cert or settings.trusted_proxy:
        return []
    else:
        advice = "Add --tls-cert."
    what = "Access keys travel without TLS, so anybody on the network can read them."
    return [Alert(kind="access-keys", text=f"{what} {advice}")]
