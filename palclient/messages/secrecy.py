"""Redact private keys and access keys from messages, even if a user has misplaced them.

Errors quote invalid values, so a key in the wrong argument, environment variable or line would end
up in logs and support requests. All errors, diagnostics, log records and diffs therefore pass
through `hide_secrets`.

A key that is not in use can only be recognized heuristically, and some host and directory names
look the same. Names that this process has seen as a server or an existing path are exempt.
`hide_secrets` itself never accesses the disk: it receives text from the network, on threads that
must not block on a network share.
"""

from __future__ import annotations

import os
import re
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

from palclient.connection_settings import SECRETS

MIN_SECRET_LENGTH = 16  # of an access key

# The patterns are compiled on first use, since most applications never need them.
PRIVATE_KEY = (
    # PEM, possibly truncated or with escaped newlines.
    r"-{0,5}BEGIN[A-Z0-9 ]{0,30} PRIVATE KEY-----"
    r"(?:(?:[^-]|-(?!----)){0,20000}-----END[A-Z0-9 ]{0,30} PRIVATE KEY-*"
    r"|(?:(?:\s|\\[rn]){0,80}[A-Za-z0-9+/=]{16,}+)+)"
    # An Ed25519 key without its PEM header, Base64-encoded twice, or as the repr of DER bytes.
    r"|MC4CAQAwBQYDK2Vw[A-Za-z0-9+/=]*+|LS0tLS1CRUdJTiBQUklWQVRF[A-Za-z0-9+/=]*+"
    r"|0\.\\x02\\x01\\x000\\x05\\x06\\x03\+ep.*"
)
# Each form contains one of these. Without any, a start saves compiling that pattern.
_PRIVATE_KEY_MARKS = ("private key", "mc4caq", "ls0tls1c", "+ep")
SECRET_NAMES = "|".join(
    name for secret in SECRETS for name in (secret.variable, secret.key) if name
)
_LABELED_KEY = (
    rf"(?i)((?:(?:{SECRET_NAMES}|ACCESS[_-]?KEY)=|--access-key |Bearer )[\"']?)([^\s\"']{{16,}})"
)
# The output of `openssl rand -hex`. Excludes public keys (64 digits), serial numbers, signatures,
# and parts of paths or of longer strings.
_HEX_KEY = (
    r"(?<![\w-])(?<!SN=)(?<!SIGN=)(?<!ed25519:)(?<![0-9a-f]{64}:)(?<!\.\.\.)"
    r"[0-9a-fA-F]{32,48}(?![\w/-]|\\[^nr]|\.[\w.])"
)
# A random key that was mistaken for a host name and converted to lowercase.
_LOWERCASED_KEY = (
    r"(?<![\w/\\.-])(?=[0-9a-f]*+[g-z])(?=(?:[a-z]*+[0-9]++[a-z]){3})[a-z0-9]{24,}+(?![\w/\\-])"
)
_BASE64_WORDS = (r"[A-Za-z0-9+/_-]{20,}=*", r"[A-Za-z0-9+_-]{20,}=*")
_MIN_HEURISTIC_LENGTH = 20  # characters
# A host with a port. The limit on digits keeps the search linear.
_PORT_AT_HOST = r"(?<![\w@])[0-9]{1,5}@([\w.-]{20,253}+)(?![+/=])"
# Generated keys are at least this long and contain no dots.
_KEY_AS_HOST = r"(?=.*[A-Za-z0-9_]{20})[\w-]{32,}"
_MAX_REGISTERED = 1000

_registered_keys: tuple[str, ...] = ()
# Host and path names that are known not to be keys, least recently seen first.
_safe_names: OrderedDict[str, None] = OrderedDict()


def register_secret(key: str) -> None:
    """Redact this access key from all future messages, whatever its format."""
    global _registered_keys  # noqa: PLW0603 - a key must not appear in any message of the process
    if len(key) >= MIN_SECRET_LENGTH and key not in _registered_keys:
        _registered_keys = (key, *_registered_keys[: _MAX_REGISTERED - 1])


def register_safe_host(host: str, *, has_port: bool) -> None:
    """Exempt a SERVERNAME host from redaction, unless it is more likely to be a key."""
    # A single word is a valid SERVERNAME, and so is a key that was pasted in its place.
    if (
        len(host) >= _MIN_HEURISTIC_LENGTH
        and (has_port or not host.isalnum())
        and _looks_like_host(host)
    ):
        _register_safe_name(host)
        _register_safe_name(host.lower())


def _looks_like_host(host: str) -> bool:
    return re.fullmatch(_KEY_AS_HOST, host) is None


def register_safe_path(path: str, *, exists: bool = False) -> None:
    """Exempt the longest existing prefix of a path from being redacted as a suspected key.

    Blocks on the file system, unless ``exists`` is set.
    """
    while len(path) >= _MIN_HEURISTIC_LENGTH:
        if exists or os.path.lexists(path):
            # Register each component too: a message may make the path absolute, or escape it.
            for name in (*path.replace("\\", "/").split("/"), path):
                _register_safe_name(name)
            return
        parent = os.path.dirname(path)  # noqa: PTH120 - pathlib would change the spelling
        path = "" if parent == path else parent


def _register_safe_name(name: str) -> None:
    if len(name) >= _MIN_HEURISTIC_LENGTH:
        _safe_names.pop(name, None)
        _safe_names[name] = None
        if len(_safe_names) > _MAX_REGISTERED:
            _safe_names.popitem(last=False)


def hide_secrets(text: str, *, keeps_length: bool = False, guesses: bool = True) -> str:
    """Return ``text`` with ``***`` in place of each private key and each access key.

    Args:
        text: The text to redact.
        keeps_length: Write one ``*`` per character, so that column numbers remain valid.
        guesses: Also hide words that only look like a random key.
    """
    if len(text) < MIN_SECRET_LENGTH:
        return text

    def mask(secret: str) -> str:
        return "*" * (len(secret) if keeps_length else 3)

    if any(map(text.lower().__contains__, _PRIVATE_KEY_MARKS)):
        text = re.sub(PRIVATE_KEY, lambda match: mask(match[0]), text, flags=re.IGNORECASE)
    environment_keys = [os.environ.get(secret.variable, "").strip() for secret in SECRETS]
    for key in (*environment_keys, *_registered_keys):
        if len(key) >= MIN_SECRET_LENGTH:
            # A key that was mistaken for a host name may have been converted to lowercase.
            text = text.replace(key, mask(key)).replace(key.lower(), mask(key))
    text = re.sub(_LABELED_KEY, lambda match: match[1] + mask(match[2]), text)
    return _hide_suspected_keys(text, mask) if guesses else text


def _hide_suspected_keys(text: str, mask: Callable[[str], str]) -> str:
    """Mask words that look like random keys, except for known host names and paths."""
    redacted = _hide_random_words(text, mask)
    if redacted == text:
        return text
    safe_names = [name for name in _safe_names.copy() if name in text]
    safe_names += filter(_looks_like_host, re.findall(_PORT_AT_HOST, text))
    if not safe_names:
        return redacted
    longest_first = "|".join(map(re.escape, sorted(safe_names, key=len, reverse=True)))
    # Splitting puts the safe names at odd indexes, so only the text between them is masked.
    parts = re.split(f"((?:{longest_first})/?)", text)
    parts[::2] = [_hide_random_words(part, mask) for part in parts[::2]]
    return "".join(parts)


def _hide_random_words(text: str, mask: Callable[[str], str]) -> str:
    text = re.sub(f"{_HEX_KEY}|{_LOWERCASED_KEY}", lambda match: mask(match[0]), text)
    for pattern in _BASE64_WORDS:
        text = re.sub(
            pattern, lambda match: mask(match[0]) if _looks_random(match[0]) else match[0], text
        )
    return text


def _looks_random(word: str) -> bool:
    """Return whether letter case and digits alternate more often than in a typical name."""
    if not (re.search("[a-z][A-Z]", word) and re.search("[g-zG-Z]", word)):
        return False
    changes = re.findall("[a-z](?=[A-Z0-9])|[A-Z](?=[0-9])|[0-9](?=[A-Za-z])", word)
    return len(changes) >= 0.28 * len(word)


def hide_in_values(value: Any, *, guesses: bool = True) -> Any:
    """Return a copy of nested dicts and lists with `hide_secrets` applied to each string."""
    return map_strings(value, lambda text: hide_secrets(text, guesses=guesses))


def map_strings(value: Any, transform: Callable[[str], str]) -> Any:
    """Return a copy of a JSON-like value with ``transform`` applied to each string value."""
    if isinstance(value, dict):
        return {key: map_strings(item, transform) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [map_strings(item, transform) for item in value]
    return transform(value) if isinstance(value, str) else value


def hide_in_exception(error: BaseException | None) -> None:
    """Remove secrets from an exception and its causes, which a traceback would print."""
    for _ in range(10):  # Bounded, because the chain may be cyclic.
        if error is None:
            return
        error.args = tuple(hide_secrets(arg) if isinstance(arg, str) else arg for arg in error.args)
        if isinstance(error, OSError) and isinstance(error.filename, str | os.PathLike):
            error.filename = hide_secrets(str(error.filename))
        error = error.__cause__ or error.__context__
