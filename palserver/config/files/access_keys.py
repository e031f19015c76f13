"""Read the file of ``--access-keys``.

Any line may be a secret access key, so errors and warnings give only the number of a line.
"""

from __future__ import annotations

import re
from pathlib import Path

from palclient.errors import ConfigError
from palclient.formats.access_key import is_valid_in_header
from palclient.secrecy import MIN_SECRET_LENGTH, register_secret
from palclient.text.decoding import decode_chunks, make_line_error, split_text
from palclient.text.source import FileFormatSpec, read_source
from palserver.config.settings import Settings
from palserver.model.alerts import Alert
from palserver.wire.guard import hash_access_key

_FILE = FileFormatSpec(
    content="access keys", limit_bytes=1 << 20, error=ConfigError, save_as="UTF-8"
)
_ADVICE = "Write one key on each line. `openssl rand -hex 16` prints a good one."
# These lines were hardly meant as keys. They stay valid, since a client may be using one.
_STRAY = {
    r"^(?:[\W_]+|(.{1,3})\1+.{0,2})$|[-=*~]{4}|^\[.*\]$|:$": "this looks like a ruler or a"
    " heading, but it is a valid access key, and anybody can guess it. Put # before it.",
    r"^(?:;|//|::|<!--)": "this looks like a comment, but the whole line is a valid access key."
    " Only # begins a comment.",
    r"[^,;|]{16}[,;|]|[,;|][^,;|]{16}": "this looks like a list, but the whole line is one access"
    " key. Write each key on a line of its own, without a separator.",
    r"^[A-Za-z_.-]+[:=][^=]{16}|^<.*>$|^\w+://": "this looks like a key with a name or with"
    " brackets, but the whole line is the access key. Write only the key.",
}


def read_access_keys(path: Path | None) -> tuple[frozenset[bytes], list[str]]:
    """Return the digest of each access key in a file, and warnings about suspicious lines.

    A line is suspicious if it looks like a heading, a comment or a list. It still counts as an
    access key.

    The digests and warnings are empty if ``path`` is None. Blocks. Raises ConfigError.
    """
    if path is None:
        return frozenset(), []
    text = "".join(decode_chunks([read_source(path, _FILE)[0]], str(path)))
    keys = set()
    warnings = []
    for number, line in enumerate(split_text(text), start=1):
        key = line.strip()
        if not key or key.startswith("#"):
            continue
        if len(key) < MIN_SECRET_LENGTH:
            what = f"an access key must have at least {MIN_SECRET_LENGTH} characters"
            raise make_line_error(str(path), number, what, _ADVICE)
        if not is_valid_in_header(key):
            what = "an access key must be one word of ASCII letters, digits and signs"
            raise make_line_error(
                str(path), number, what, f"{_ADVICE} A comment needs its own line."
            )
        if re.fullmatch(r"""(?i)\w*ACCESS_KEY=.+|".+"|'.+'""", key):
            what = "an access key must stand alone, without quotes or the name of a setting"
            raise make_line_error(str(path), number, what, _ADVICE)
        if doubt := next((why for form, why in _STRAY.items() if re.search(form, key)), ""):
            warnings.append(f"{path}, line {number}: {doubt}")
        else:
            register_secret(key)
        keys.add(hash_access_key(key.encode()))
    if not keys:
        raise ConfigError(f"{path} has no access key.", path=str(path), advice=_ADVICE)
    return frozenset(keys), warnings


def check_access_key_exposure(settings: Settings) -> list[Alert]:
    """Warn if clients can send their access keys without TLS.

    A server with ``--trusted-proxy`` gets no warning, since that proxy is expected to provide TLS.
    """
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
