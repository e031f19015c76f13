"""Match a misspelled INI key to the setting it was probably meant to be: TLS, CAFILE or PROXY.

The application keeps its own keys in the same file, so a similar name also needs a plausible value.
"""

from __future__ import annotations

import re

from palclient.connection_settings import INI_OPTIONS

ENABLING_VALUES = frozenset({"yes", "true", "on", "1", "require", "required", "enabled"})
CERTIFICATE_SUFFIXES = (".pem", ".crt", ".cer", ".der")
# A key may be prefixed with a shell command or the section name.
_PREFIX = "(?:EXPORT|SETX?|ECHO|ENV|LICENSE)?(?:PALCLIENT)?"
_ALIAS_PATTERNS = {
    "TLS": "(?:USE|ENABLE|REQUIRE|FORCE)?(?:TLS|TSL|SSL)(?:ENABLED?|REQUIRED|MODE)?",
    "CAFILE": "(?:TLS|SSL|ROOT)?CA(?:FILES?|CERTS?|CERTFILE|BUNDLE|PATH)",
    "PROXY": "(?:HTTPS?|USE)?PROXY(?:URL|SERVER|HOST|ADDRESS)?",
}
_TLS_SYNONYMS = frozenset({"HTTPS", "USEHTTPS", "SECURE", "ENCRYPT", "ENCRYPTED", "ENCRYPTION"})
# Full-width letters from East Asian keyboards, and Cyrillic and Greek lookalikes.
_TO_LATIN = {code: code - 0xFEE0 for code in range(0xFF21, 0xFF3B)} | str.maketrans(
    "\u0410\u0415\u041e\u0420\u0421\u0422\u0423\u0425\u0405\u0406"
    "\u0391\u0395\u0399\u039f\u03a1\u03a4\u03a5\u03a7",
    "AEOPCTYXSIAEIOPTYX",
)


def normalize_key_name(name: str) -> str:
    """Reduce a key name to uppercase ASCII letters and digits."""
    return "".join(c for c in name.upper().translate(_TO_LATIN) if c.isascii() and c.isalnum())


def match_known_alias(name: str) -> str:
    """Return the setting that a normalized name is a common alias for, or an empty string."""
    for option in INI_OPTIONS:
        pattern = _ALIAS_PATTERNS.get(option.key, option.key.replace("_", ""))
        if not option.is_secret and re.fullmatch(_PREFIX + pattern, name):
            return option.key
    return ""


def match_similar_name(name: str, value: str) -> str:
    """Guess the intended setting from a misspelled key and its value, or return an empty string."""
    value = value.strip().strip("\"'").lower()
    if value in ENABLING_VALUES:
        # Accept only dropped, doubled or swapped letters. XLS and TTL are different words.
        is_anagram = sorted(name) == sorted("TLS")
        is_misspelled = len(name) != len("TLS") and set(name) <= set("TLS") and is_typo(name, "TLS")
        return "TLS" if name in _TLS_SYNONYMS or is_anagram or is_misspelled else ""
    if value.endswith(CERTIFICATE_SUFFIXES):
        is_similar = name.startswith(("CA", "CERT", "ROOT", "TRUST")) or is_typo(name, "CAFILE")
        return "CAFILE" if is_similar else ""
    is_proxy_value = value == "system" or value.startswith(("http://", "https://"))
    return "PROXY" if is_proxy_value and is_typo(name, "PROXY") else ""


def is_typo(word: str, key: str) -> bool:
    """Whether at most one letter is missing, added, replaced or out of place."""
    return len(word) <= len(key) + 1 and not _single_deletions(word).isdisjoint(
        _single_deletions(key)
    )


def _single_deletions(word: str) -> set[str]:
    return {word[:index] + word[index + 1 :] for index in range(len(word) + 1)}
