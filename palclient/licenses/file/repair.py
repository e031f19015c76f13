"""Undo what mail programs and editors do to the text of a license.

Where a wrapped line had a blank, and which code page a file has, can only be guessed. A guess is
kept only if a signature then fits, which proves that it is the publisher's text. Each line keeps
its number, so that messages point into the file as the user has it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from itertools import chain, combinations, islice

from palclient.errors import ConfigError
from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.hostid import find_id_error
from palclient.licenses.file.lexer import split_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.signing import Signature, check_signature
from palclient.text.decoding import BLANK_LOOKALIKES, QUOTE_LOOKALIKES, list_readings
from palclient.text.diagnostics import DiagnosticLog, Token, suggest

Parse = Callable[[str], LicenseFile]
_Step = Callable[[LicenseFile, Parse, DiagnosticLog], str | None]

# Wrong guesses for one file, in characters: about a second. A damaged file must not take longer.
_GUESSING_LIMIT = 2_000_000
_JOINS_LIMIT = 256  # ways to join one line: all, for up to eight breaks
_LEAD_INS_LIMIT = 100  # lines of one file that are tried without the text at their start

_KEYWORDS = "SERVER VENDOR DAEMON USE_SERVER FEATURE INCREMENT UPGRADE PACKAGE".split()
_RESAVE = "Older versions and other license servers need the file as the publisher sent it."


def _broken(*parts: str) -> str:
    """Return a pattern in which a line break may follow each of these parts."""
    return r"\s*+".join(parts)


_HEX = r"(?:\s*+[0-9a-fA-F])"
_SIGN = re.compile(rf"{_broken(*'SIGN=ed25519:')}{_HEX}{{64}}\s*+:{_HEX}{{128}}")
_SERVER_OPTION = re.compile(
    rf"(?<!\s)\s++({_broken(*'KEY=')}{_HEX}{{64}}|{_broken(*'PRIMARY_IS_MASTER')}"
    rf"|{_broken(*'HEARTBEAT_INTERVAL=')}(?:\s*+[0-9]){{1,3}})"
)
_SERVER = re.compile(rf"(?m)^[ \t]*+(?i:SERVER)[ \t].{{1,400}}?(?:{_SERVER_OPTION.pattern})+")
_SIGNED_START = re.compile(r"(?im)^[^\S\n]*+(?:FEATURE|INCREMENT|UPGRADE|PACKAGE)\s")
# A line break that no backslash announces, with the empty lines and the blanks around it.
_WRAP = re.compile(r"(?<![\s\\])([ \t]*+\n\s*+)")
_CONTINUATION = re.compile(r"\\[ \t]*+\n\s*+")
# The text before the keyword in "Your license: FEATURE ...". It is no part of a license, and no
# mark with which somebody has quoted the line or switched it off.
_match_lead_in = re.compile(
    rf"\s*+(?![#;/>]|(?:(?i:REM)|{'|'.join(_KEYWORDS)})\s)[^=]+"
    r"\b(?=(SERVER|FEATURE|INCREMENT|UPGRADE|PACKAGE)\s)"
).match


def repair(read: LicenseFile, parse: Parse, log: DiagnosticLog) -> str:
    """Return the text as it was before it was mailed, as far as that is certain.

    A file without errors, whose signatures fit, is returned unchanged. Each repair is logged.
    """
    return _apply((_drop_lead_ins, *_OTHER_STEPS), read, parse, log).text


def _apply(
    steps: Iterable[_Step], read: LicenseFile, parse: Parse, log: DiagnosticLog
) -> LicenseFile:
    for step in steps:
        # ConfigError: without the package cryptography, no guess can be confirmed.
        with suppress(ConfigError):
            if (text := step(read, parse, log)) is not None:
                read = parse(text)
    return read


def list_altered(read: LicenseFile) -> list[FeatureLine | PackageLine]:
    """Return the lines that are known not to fit their signatures."""
    with suppress(ConfigError):
        return [e for e in _list_lines(read) if check_signature(read, e) is Signature.ALTERED]
    return []


def _list_lines(read: LicenseFile) -> list[FeatureLine | PackageLine]:
    return [*read.features, *read.packages]


def _has_fitting_line(head: LicenseFile, read: LicenseFile) -> bool:
    """Return whether a signature in ``read`` fits under the SERVER lines of ``head``."""
    return any(check_signature(head, line) is Signature.FITS for line in _list_lines(read))


def _drop_lead_ins(read: LicenseFile, parse: Parse, log: DiagnosticLog) -> str | None:
    """Remove the text behind which a line was pasted, where a signature confirms that line."""
    # Releases pass over such a line with a warning, and a file that they accept must not change.
    if not read.errors:
        return None
    lines, rests = split_lines(read.text), {}
    matches = ((n, found) for n, line in enumerate(lines, 1) if (found := _match_lead_in(line)))
    for number, found in islice(matches, _LEAD_INS_LIMIT):
        rest = found.string[found.end() :]
        # "Copy it to your SERVER as before" would add a server, and then no signature would fit.
        if found[1] != "SERVER" or _has_hostid(rest):
            rests[number] = rest

    def join(numbers: Container[int]) -> str:
        return "\n".join(rests[n] if n in numbers else line for n, line in enumerate(lines, 1))

    if not rests:
        return None
    tried = _apply(_OTHER_STEPS, parse(join(rests)), parse, DiagnosticLog())
    fitting = {e.line for e in _list_lines(tried) if check_signature(tried, e) is Signature.FITS}
    # Each signature covers the SERVER lines, too.
    confirmed = rests.keys() & (fitting | {each.line for each in tried.servers if fitting})
    for number in sorted(confirmed):
        log.warning(Token(line=number), "The text before the license is ignored.", _RESAVE)
    return join(confirmed) if confirmed else None


def _has_hostid(server_line: str) -> bool:
    words = server_line.replace('"', "").split()
    return len(words) > 2 and not find_id_error(words[2])


def _replace_blanks(read: LicenseFile, _parse: Parse, log: DiagnosticLog) -> str | None:
    """Replace no-break spaces and their like on the lines with errors. Quoted text stays."""
    lines, changed = split_lines(read.text), []
    for number in sorted({error.line for error in read.errors}):
        parts = lines[number - 1].split('"')
        parts[::2] = [part.translate(BLANK_LOOKALIKES) for part in parts[::2]]
        if (plain := '"'.join(parts)) != lines[number - 1]:
            lines[number - 1] = plain
            changed.append(number)
    if not changed:
        return None
    what = "No-break spaces or invisible characters were read as plain blanks."
    log.warning(Token(line=changed[0]), what, _RESAVE)
    return "\n".join(lines)


def _mask_letter(read: LicenseFile, parse: Parse, log: DiagnosticLog) -> str | None:
    """Make comments of the lines of a covering letter that look like errors in the license."""
    lines, wrong = split_lines(read.text), {error.line for error in read.errors}
    words = ["".join(line.split()[:1]) for line in ["", *lines]]
    known = {each.line for each in _list_lines(read)}
    known |= ({each.line for each in read.servers} | {each.line for each in read.vendors}) - wrong
    known |= {number for number, word in enumerate(words) if word in _KEYWORDS}
    if not (known and wrong):
        return None
    known |= {number for number, line in enumerate(lines, start=1) if "SIGN=" in line}
    first, last = min(known), max(known)
    # The last line of the license may be continued up to the next empty line.
    last = next((n for n in range(last, len(lines)) if not lines[n].strip()), len(lines))
    prose = [n for n in sorted(wrong) if not (first <= n <= last or _is_keyword(words[n]))]
    if not prose:
        return None
    for number in prose:
        lines[number - 1] = f"# {lines[number - 1]}".rstrip("\\ \t")
    text = "\n".join(lines)
    # "Server details follow" is prose, and "Server lic1 0A00Z" is a mistake.
    if any(suggest(words[number].upper(), _KEYWORDS) for number in prose):
        masked = parse(_restore_signed(parse(text), parse, DiagnosticLog()) or text)
        if not _has_fitting_line(masked, masked):
            return None
    for number in prose:
        log.warning(Token(line=number), "This text around the license is ignored.", _RESAVE)
    return text


def _is_keyword(word: str) -> bool:
    """Return whether a word is a keyword in capitals, maybe misspelled."""
    return word.isupper() and bool(suggest(word, _KEYWORDS))


def _restore_signed(read: LicenseFile, parse: Parse, log: DiagnosticLog) -> str | None:
    """Join wrapped lines, and correct the code page, where a signature confirms it."""
    given = "\n".join(split_lines(read.text))
    text = _SERVER.sub(_join_server, given)
    head = read if text == given else parse(text)
    guesser = _Guesser(head, parse)
    parts, position, number = [], 0, 1
    for sign in _SIGN.finditer(text):
        before = text[position : sign.start()]
        old = before + sign[0]
        new = old
        # A wrapped quotation may begin a line with "Feature", so the last start can be wrong.
        for start in [match.start() for match in _SIGNED_START.finditer(before)][:-4:-1]:
            if (record := guesser.restore(before[start:], sign[0])) is not None:
                new = before[:start] + record
                if new != old:
                    at = Token(line=number + before.count("\n", 0, start))
                    what = "This line was wrapped or saved in another encoding; it was restored."
                    log.warning(at, what, _RESAVE)
                break
        position = sign.end()
        rest = text[position : position + 1000].partition("\n")[0] if new != old else ""
        parts.append(_pad(new + rest, like=old))
        position += len(rest)
        number += old.count("\n")
    restored = "".join([*parts, text[position:]])
    if restored == text and (head.servers == read.servers or not _needs_servers(read, head)):
        return None
    return restored


_OTHER_STEPS = (_replace_blanks, _mask_letter, _restore_signed)


def _needs_servers(read: LicenseFile, joined: LicenseFile) -> bool:
    """Return whether the signatures fit only once the SERVER lines are joined."""
    return not _has_fitting_line(read, read) and _has_fitting_line(joined, joined)


def _join_server(server: re.Match[str]) -> str:
    if not _WRAP.search(server[0]):
        return server[0]
    joined = _SERVER_OPTION.sub(lambda option: " " + "".join(option[1].split()), server[0])
    return _pad(joined, like=server[0])


def _pad(text: str, *, like: str) -> str:
    return text + "\n" * (like.count("\n") - text.count("\n"))


class _Guesser:
    """Finds the texts that were signed, under the SERVER lines of ``head``."""

    def __init__(self, head: LicenseFile, parse: Parse) -> None:
        self._head = head
        self._parse = parse
        self._left = _GUESSING_LIMIT

    def restore(self, terms: str, sign: str) -> str | None:
        """Return a line whose ``terms`` fit the ``sign`` after them, or None.

        A line that shows no trace of mail is returned unchecked.
        """
        whole_sign = "".join(sign.split())
        tidy = _CONTINUATION.sub("\\\\\n    ", terms)
        is_spaced = tidy.count("\n") != terms.count("\n")
        if terms.isascii() and sign == whole_sign and not (is_spaced or _WRAP.search(terms)):
            return terms + sign
        guesses = (each + whole_sign for each in _list_guesses(terms))
        for guess in chain([terms + sign], guesses):
            if self._left < 0:
                break
            if _has_fitting_line(self._head, self._parse(guess)):
                return guess
            self._left -= len(guess)
        return None


def _list_guesses(terms: str) -> Iterator[str]:
    """Yield what the text before a signature may have been, the likely ones first."""
    readings = [
        _CONTINUATION.sub("\\\\\n    ", reading.translate(table))
        for reading in list_readings(terms)
        for table in ({}, BLANK_LOOKALIKES, BLANK_LOOKALIKES | QUOTE_LOOKALIKES)
    ]
    joins = [_list_joins(reading) for reading in dict.fromkeys(readings)]
    for _ in range(_JOINS_LIMIT):
        yield from filter(None, (next(each, None) for each in joins))


def _list_joins(text: str) -> Iterator[str]:
    """Yield the text without its wraps: each was made at a blank, or inside a word."""
    parts = _WRAP.split(text)
    pieces = parts[::2]
    blanks = [re.sub(r"\n", "", wrap) or " " for wrap in parts[1::2]]
    places = range(len(blanks))
    in_words = chain.from_iterable(combinations(places, size) for size in range(len(blanks) + 1))
    for chosen in chain([tuple(places)], islice(in_words, _JOINS_LIMIT)):
        glue = ["" if at in chosen and parts[2 * at + 1] == "\n" else blanks[at] for at in places]
        yield "".join(chain.from_iterable(zip(pieces, [*glue, ""], strict=True)))
