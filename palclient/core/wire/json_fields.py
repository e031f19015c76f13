"""Read and validate the fields of a JSON reply. A malformed field raises InvalidReplyError."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from palclient.models import Role
from palclient.text.excerpt import escape_unprintable

MAX_SECONDS = 1e9  # The protocol's limit, about thirty years.
MAX_INTEGER = 2**53  # JSON parsers disagree about larger integers.
MAX_TEXT = 500  # The maximum length of a string shown in messages and logs.
MAX_EXCERPT = 40  # The maximum length of an invalid value quoted in an error.


T = TypeVar("T")


class InvalidReplyError(Exception):
    """An HTTP response violates the protocol. The message names the invalid field."""


def make_field_error(name: str, expected: str, value: object) -> InvalidReplyError:
    """Build the error for a JSON field with an invalid value, quoting a short excerpt of it."""
    if value is None:
        actual = "nothing"
    elif isinstance(value, list | dict):
        # Only name the type, because json.dumps raises RecursionError for a deeply nested value.
        actual = "an array" if isinstance(value, list) else "an object"
    else:
        excerpt = value[:MAX_EXCERPT] if isinstance(value, str) else value
        actual = json.dumps(excerpt)[:MAX_EXCERPT]
    return InvalidReplyError(
        f"{escape_unprintable(name, limit=MAX_EXCERPT)} must be {expected}, got {actual}"
    )


def read_text(body: Mapping[str, Any], name: str, default: str | None = None) -> str:
    """Return a string field."""
    value = body.get(name, default)
    if not isinstance(value, str):
        raise make_field_error(name, "a string", value)
    return value


def read_printable(body: Mapping[str, Any], name: str, default: str | None = None) -> str:
    """Return a string field that is safe to print: truncated, with control characters escaped."""
    value = read_text(body, name, default)[:MAX_TEXT]
    return value if value.isprintable() else escape_unprintable(value)[:MAX_TEXT]


def read_int(
    body: Mapping[str, Any], name: str, default: int | None = None, *, minimum: int = -MAX_INTEGER
) -> int:
    """Return an integer field, which must be at least ``minimum``."""
    value = body.get(name, default)
    # isinstance() would also accept a bool.
    if type(value) is not int or not minimum <= value < MAX_INTEGER:
        expected = "an integer" if minimum == -MAX_INTEGER else f"an integer of at least {minimum}"
        raise make_field_error(name, expected, value)
    return value


def read_seconds(
    body: Mapping[str, Any], name: str, default: float | None = None, *, minimum: float = 0.0
) -> float:
    """Return a duration field in seconds, which must be at least ``minimum``."""
    value = body.get(name, default)
    # The range check also rejects NaN.
    if type(value) not in (int, float) or not minimum <= value <= MAX_SECONDS:
        raise make_field_error(name, f"a duration of at least {minimum:g} seconds", value)
    return float(value)


def read_optional(
    body: Mapping[str, Any], name: str, read: Callable[[Mapping[str, Any], str], T]
) -> T | None:
    """Return ``read(body, name)``, or None if the field is missing or null."""
    return None if body.get(name) is None else read(body, name)


def read_role(body: Mapping[str, Any], name: str) -> Role | None:
    """Return a field as a `Role`, or None if it is not a known role."""
    value = body.get(name)
    return _ROLES.get(value) if isinstance(value, str) else None


_ROLES = {role.value: role for role in Role}


def read_object(body: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return a field that must be a JSON object."""
    return as_object(body.get(name), name)


def as_object(value: object, name: str) -> Mapping[str, Any]:
    """Return ``value`` if it is a JSON object, or raise InvalidReplyError for field ``name``."""
    if not isinstance(value, dict):
        raise make_field_error(name, "an object", value)
    return value


def read_array(
    body: Mapping[str, Any], name: str, read: Callable[[Any], T], *, required: bool = False
) -> tuple[T, ...]:
    """Return the items of an array field, each converted by ``read``.

    A missing array is treated as empty unless it is ``required``.
    """
    value = body.get(name, None if required else [])
    if not isinstance(value, list):
        raise make_field_error(name, "an array", value)
    return tuple(read(item) for item in value)
