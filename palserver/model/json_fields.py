"""Encode and decode JSON, and read its members: check their types, or raise `FieldError`.

Every reader takes the value and the member's name, which the message repeats.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, NoReturn

from palserver.model.limits import MAX_JSON_INTEGER, MAX_TEXT_LENGTH

# Optional, and only for the usual cases: the standard library decides all others.
try:
    from msgspec import DecodeError
    from msgspec import json as fast_json

    HAS_MSGSPEC = True
except ImportError:
    HAS_MSGSPEC = False

_UNPRINTABLE = re.compile("[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
_SHOWN_CHARACTERS = 60

Reader = Callable[[Any, str], Any]
"""Takes a value and the name of its member. Returns the value, or raises `FieldError`."""


class FieldError(ValueError):
    """A member is missing, has the wrong type, or is out of range. The message is a sentence."""


def _finite(text: str) -> float:
    number = float(text)
    return number if math.isfinite(number) else _not_a_number(text)


def _not_a_number(text: str) -> NoReturn:
    raise ValueError(f"{text[:MAX_TEXT_LENGTH]} is not a JSON number")


_DECODER = json.JSONDecoder(parse_float=_finite, parse_constant=_not_a_number)
_COMPACT = json.JSONEncoder(separators=(",", ":"), allow_nan=False, check_circular=False)
_SPACED = json.JSONEncoder(default=dict, allow_nan=False, check_circular=False)


def to_json(value: object, *, spaced: bool = False) -> str:
    """Encode as one line of ASCII. Raises ValueError for a number that JSON cannot represent."""
    if HAS_MSGSPEC:
        try:
            content = fast_json.encode(value)
            # msgspec writes null for NaN and infinity.
            if b"null" not in content:
                content = fast_json.format(content, indent=0) if spaced else content
                return content.decode("ascii")
        except (TypeError, UnicodeError):
            pass
    return (_SPACED if spaced else _COMPACT).encode(value)


def from_json(content: bytes) -> Any:
    """Decode JSON in UTF-8 with finite numbers. Raises ValueError, or RecursionError."""
    if HAS_MSGSPEC:
        try:
            return fast_json.decode(content)
        # Before msgspec 0.21 DecodeError is not a ValueError.
        except (DecodeError, ValueError, RecursionError):
            pass
    return _DECODER.decode(content.decode("utf-8"))


def read_int(value: object, name: str, *, minimum: int = 0, maximum: int = MAX_JSON_INTEGER) -> int:
    """Read an integer. 1.0 is one too, since JSON does not distinguish them."""
    number = int(value) if isinstance(value, float) and value.is_integer() else value
    if not isinstance(number, int) or isinstance(number, bool) or not minimum <= number <= maximum:
        raise _must_be(name, f"an integer from {minimum} to {maximum}", value)
    return number


def read_number(
    value: object,
    name: str,
    *,
    minimum: float = -MAX_JSON_INTEGER,
    maximum: float = MAX_JSON_INTEGER,
    is_open: bool = False,
) -> float:
    """Read a finite number, such as a duration in seconds; ``is_open`` refuses the minimum."""
    if (
        not isinstance(value, int | float)
        or isinstance(value, bool)
        or not minimum <= value <= maximum
    ):
        raise _must_be(name, f"a number from {minimum:g} to {maximum:g}", value)
    if is_open and value == minimum:
        raise _must_be(name, f"above {minimum:g}", value)
    return float(value)


def read_text(
    value: object, name: str, *, minimum: int = 0, maximum: int = MAX_JSON_INTEGER
) -> str:
    """Read a string whose length is within the limits."""
    if not isinstance(value, str) or not minimum <= len(value) <= maximum:
        limits = "" if maximum == MAX_JSON_INTEGER else f" of {minimum} to {maximum} characters"
        raise _must_be(name, f"a text{limits}", value)
    return value


def printable(*, minimum: int = 0, maximum: int) -> Reader:
    """Return a reader of a text without control characters, line separators and lone surrogates."""

    def read(value: object, name: str) -> str:
        if isinstance(value, str) and minimum <= len(value) <= maximum and value.isprintable():
            return value
        text = read_text(value, name, minimum=minimum, maximum=maximum)
        if _UNPRINTABLE.search(text):
            raise _must_be(name, "printable", value)
        return text

    return read


def read_bool(value: object, name: str) -> bool:
    """Read true or false."""
    if not isinstance(value, bool):
        raise _must_be(name, "true or false", value)
    return value


def read_list(value: object, name: str) -> list[object]:
    """Read a list; its entries are not checked."""
    if not isinstance(value, list):
        raise _must_be(name, "a list", value)
    return value


def read_object(value: object, name: str) -> dict[str, object]:
    """Read an object; its members are not checked."""
    if not isinstance(value, dict):
        raise _must_be(name, "an object", value)
    return value


def read_members(
    value: object, name: str, *, readers: Mapping[str, Reader], needed: Collection[str] = ()
) -> dict[str, Any]:
    """Read an object, each member with its reader. Members without a reader are dropped."""
    members = read_object(value, name)
    prefix = f"{name}." if name else ""
    for member in needed:
        if member not in members:
            raise FieldError(f"{prefix}{member} is missing.")
    return {
        member: read(members[member], prefix + member)
        for member, read in readers.items()
        if member in members
    }


def or_none(read: Reader) -> Reader:
    """Return a reader of null, and of what ``read`` reads."""
    return lambda value, name: None if value is None else read(value, name)


def describe(value: object) -> str:
    """The value as short JSON for a message; of a list or an object, only that it is one."""
    if isinstance(value, dict | list):
        return "an object" if isinstance(value, dict) else "a list"
    text = json.dumps(value, default=repr)
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[: _SHOWN_CHARACTERS - 3]}..."


def _must_be(name: str, wanted: str, value: object) -> FieldError:
    return FieldError(f"{name} must be {wanted}, got {describe(value)}.")
