"""Find INI lines that were meant to set TLS, CAFILE or PROXY but have no effect.

Messages never include a value, because a proxy URL may contain a password.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import chain, islice, takewhile
from typing import NamedTuple

from palclient.connection_settings import FALSE_VALUES, INI_OPTIONS, TLS
from palclient.formats.ini import MIXED_ENCODING, IniDocument, IniWarning
from palclient.formats.ini_key_matching import (
    match_known_alias,
    match_similar_name,
    normalize_key_name,
)
from palclient.formats.tls_aliases import iter_alias_lines
from palclient.text.excerpt import format_excerpt
from palclient.text.lexical import LINE_END, WHITESPACE

# INI key -> environment variable. `access_key` has the checks for the secret.
KEYS = {option.key: option.variable for option in INI_OPTIONS if not option.is_secret}
_TEXT_KEYS = [key for key in KEYS if key != TLS.key]  # TLS is a switch.
_FALSE_VALUES = FALSE_VALUES | {"none"}
_MAX_WARNINGS = 20

_KEY_FRAGMENTS = (*KEYS, "TSL", "SSL", "CA")
_KEY_PATTERN = f"(?ai)({'|'.join(KEYS)})"
_COMMENT_PATTERN = r"(?i)[\s\ufeff]*(?:[;#]|//|rem\s)"
_SECTION_HEADER_PATTERN = r"[\s\ufeff]*\["
# The range U+FF21 to U+FF5A covers the full-width letters of East Asian keyboards.
_FIRST_WORD_PATTERN = r"(?a)[^\w\uff21-\uff5a]*[\w\uff21-\uff5a-]*\W*"
_APPENDED_SETTING_PATTERN = rf"(TLS(?==(?i:yes|true|on|1)$)|(?:{'|'.join(_TEXT_KEYS)})(?==))"
_SECOND_SETTING_PATTERN = rf"(?ai)[ ,\t]({'|'.join(KEYS)}) *="


class _Problem(NamedTuple):
    """The key that a line was meant to set, and why it does not."""

    key: str
    reason: str


def find_ignored_settings(
    document: IniDocument, *, honors_aliases: bool = False
) -> tuple[IniWarning, ...]:
    """Return a limited number of warnings for lines that fail to set TLS, CAFILE or PROXY.

    With ``honors_aliases``, the lines that `tls_aliases` understands are not reported.
    """
    aliases = {alias.line for alias in iter_alias_lines(document)} if honors_aliases else set()
    problems = chain(
        _find_overridden_entries(document),
        (problem for problem in _find_malformed_lines(document) if problem[0] not in aliases),
        _find_wrapped_values(document),
    )
    return tuple(
        IniWarning(line=line, column=1, message=f"This {key} is ignored: {reason}.")
        for line, key, reason in sorted(islice(problems, _MAX_WARNINGS))
    )


def format_unused_file_warnings(
    document: IniDocument, reason: str, environ: Mapping[str, str]
) -> tuple[str, ...]:
    """Return warning messages for the TLS and proxy settings in an INI file that is not used.

    ``reason`` says why the file is not used, such as "the file has no SERVERNAME". Malformed
    settings are always reported, and valid ones only if no environment variable replaces them.
    """
    warnings = list(find_ignored_settings(document))  # Malformed or overridden lines.
    for key, variable in KEYS.items():
        entry = document.find(key)
        if entry is None or not entry.value or entry.value.lower() in _FALSE_VALUES:
            continue
        if not environ.get(variable):
            message = f"This {key} is ignored: {reason}. {format_unused_advice(variable)}"
            warnings.append(IniWarning(line=entry.line, column=1, message=message))
    return tuple(warning.at(document.path) for warning in warnings)


def format_unused_advice(variable: str) -> str:
    """Return the sentence that ends the warning about a valid setting in an unused file."""
    return f"Set it next to SERVERNAME, or in {variable}."


def _find_malformed_lines(document: IniDocument) -> Iterator[tuple[int, str, str]]:
    """Yield ``(line number, key, reason)`` for lines that look like a mistyped setting."""
    upper_text = document.text.upper()
    # Skip the expensive checks if the file cannot mention any of the keys.
    may_mention_key = not upper_text.isascii() or any(part in upper_text for part in _KEY_FRAGMENTS)
    parsed_lines = {entry.line for key in KEYS for entry in document.entries(key)}
    unset_keys = {key for key in KEYS if document.find(key) is None}
    lines = LINE_END.split(document.text)
    license_section = find_license_section_lines(document, lines)
    for number, line in enumerate(lines, start=1):
        in_license_section = number in license_section
        if not line or number in parsed_lines or not (may_mention_key or in_license_section):
            continue
        text = document.readable(line).strip(WHITESPACE)
        problem = None
        if may_mention_key:
            problem = _diagnose_line(text, in_license_section=in_license_section)
            if problem is None:
                problem = _diagnose_mixed_encoding(document, line)
        if problem is None:
            guess = _guess_intended_key(text, in_license_section=in_license_section)
            if guess is not None and guess.key in unset_keys:
                problem = guess
        if problem is not None:
            yield number, problem.key, problem.reason


def _find_wrapped_values(document: IniDocument) -> Iterator[tuple[int, str, str]]:
    """Yield ``(line number, key, reason)`` for settings whose value wrapped to the next line."""
    for key in _TEXT_KEYS:
        entry = document.find(key)
        if entry is None or entry.value:
            continue
        lines = LINE_END.split(document.text)
        next_line = lines[entry.line].strip(WHITESPACE) if entry.line < len(lines) else ""
        if next_line and "=" not in next_line and not next_line.startswith(("[", ";", "#")):
            yield entry.line, key, "its value is on the next line"


def _find_overridden_entries(document: IniDocument) -> Iterator[tuple[int, str, str]]:
    """Yield ``(line number, key, reason)`` for well-formed settings that have no effect."""
    for key in KEYS:
        effective = document.find(key)
        for entry in document.entries(key):
            if entry.shadowed_by:
                yield entry.line, key, entry.shadowed_by
            elif effective is not None and entry.value != effective.value:
                yield entry.line, key, f"line {effective.line} sets it in an earlier section"
            elif key == "TLS" and not entry.value:
                yield entry.line, key, "it has no value; set it to yes or no"
    tls = document.find("TLS")
    ca_file = document.find("CAFILE")
    if tls and ca_file and ca_file.value and tls.value.lower() in _FALSE_VALUES:
        yield ca_file.line, "CAFILE", f"line {tls.line} turns TLS off, unless PALCLIENT_TLS is yes"


def find_license_section_lines(document: IniDocument, lines: list[str]) -> set[int]:
    """Return the numbers of the other lines in SERVERNAME's section or above the first section.

    A key such as ``SSL=`` anywhere else probably belongs to another application.
    """
    entry = document.find()
    if entry is None:
        return set()
    preamble = takewhile(lambda line: not line.lstrip(WHITESPACE).startswith("["), lines)
    preamble_numbers = range(1, len(list(preamble)) + 1)
    return {*preamble_numbers, *document.find_servername_section()} - {entry.line}


def _diagnose_line(line: str, *, in_license_section: bool) -> _Problem | None:
    """Explain why an INI line that mentions TLS, CAFILE or PROXY fails to set it."""
    if re.match(_COMMENT_PATTERN, line):
        return None
    if re.match(_SECTION_HEADER_PATTERN, line):  # "[License] TLS=yes"
        if match := re.search(rf"{_KEY_PATTERN}\s*=", line.partition(";")[0]):
            return _Problem(match[1].upper(), "it is on the same line as a section header")
        return None

    # A wrong name or separator: "TLS yes", "TLS: yes" or PowerShell's "$env:PALCLIENT_TLS=yes".
    name, separator, value = line.partition("=")
    has_equals = bool(separator) and ":" not in name.lower().removeprefix("$env:")
    if not has_equals:
        first_word = re.match(_FIRST_WORD_PATTERN, name)
        name = first_word[0] if first_word else ""
    normalized_name = normalize_key_name(name)
    is_relevant = in_license_section or normalized_name in KEYS or "PALCLIENT" in normalized_name
    if is_relevant and (key := match_known_alias(normalized_name)):
        return _Problem(key, _describe_bad_key(name, key, has_equals=has_equals))

    # A missing line break, as after `echo TLS=yes >> file`: "SERVERNAME=lic1TLS=yes".
    value = value.split(";")[0]
    match = re.search(_APPENDED_SETTING_PATTERN, value)
    if match is None and in_license_section:  # "SERVERNAME=lic1, tls = yes"
        match = re.search(_SECOND_SETTING_PATTERN, value)
    return _Problem(match[1].upper(), "it is not at the start of its line") if match else None


def _guess_intended_key(line: str, *, in_license_section: bool) -> _Problem | None:
    """Detect an INI line that only resembles a TLS, CAFILE or PROXY setting, such as a typo."""
    if line.upper() == "[TLS]":
        return _Problem("TLS", "it is a section header; use TLS=yes or TLS=no instead")
    if not in_license_section or line.startswith((";", "#", "//")):
        return None
    name, _, value = line.partition("=")
    key = match_similar_name(normalize_key_name(name), value)
    return _Problem(key, _describe_bad_key(name, key, has_equals=True)) if key else None


def _describe_bad_key(name: str, key: str, *, has_equals: bool) -> str:
    """Explain why ``name`` is not recognized as the setting ``key``."""
    if non_ascii := re.search(r"[^\t -~]", name):
        import unicodedata

        char = non_ascii[0]
        char_name = unicodedata.name(char, "invisible").lower()
        return f"it contains U+{ord(char):04X} ({char_name}); retype it"
    if not has_equals:
        return f"there is no '=' after {key}"
    return f"use {key} instead of '{format_excerpt(name.strip())}'"


def _diagnose_mixed_encoding(document: IniDocument, line: str) -> _Problem | None:
    """Detect a setting that was appended to a UTF-16 file as 8-bit text."""
    if line.isascii() or not document.encoding.startswith("utf-16"):
        return None
    as_latin1 = line.encode(document.encoding, "replace").decode("latin-1")
    match = re.search(rf"{_KEY_PATTERN} *=", as_latin1)
    return _Problem(match[1].upper(), MIXED_ENCODING) if match else None
