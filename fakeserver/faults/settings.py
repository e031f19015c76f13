"""Types and validators for fault settings.

A fault's field is a setting if its type is annotated with a validator (a ``Reader``).
"""

from __future__ import annotations

from functools import partial
from typing import Annotated

from palserver.model import json_fields
from palserver.model.limits import MAX_NAME_LENGTH

SECONDS_LIMIT = 3600.0  # No test waits longer.
COUNT_LIMIT = 1_000_000  # For dropped responses, and bytes before a reset.


def number(low: float, high: float, *, includes_low: bool = True) -> json_fields.Reader:
    """Return a validator for numbers from ``low`` (optionally exclusive) to ``high``."""
    return partial(json_fields.read_number, minimum=low, maximum=high, is_open=not includes_low)


def integer(low: int, high: int) -> json_fields.Reader:
    """Return a validator for integers from ``low`` to ``high``, inclusive."""
    return partial(json_fields.read_int, minimum=low, maximum=high)


def one_of(*words: object) -> json_fields.Reader:
    """Return a validator that only accepts these strings or numbers."""
    return partial(_validate_choice, words=words)


def choices(reader: json_fields.Reader) -> tuple[object, ...]:
    """Return the values that a ``one_of`` validator accepts; empty for other validators."""
    return reader.keywords.get("words", ()) if isinstance(reader, partial) else ()


def _validate_choice(value: object, setting: str, *, words: tuple[object, ...]) -> object:
    if isinstance(value, bool) or value not in words:
        expected = ", ".join(map(str, words))
        raise ValueError(f"{setting} must be one of {expected}, got {json_fields.describe(value)}.")
    return value


Seconds = Annotated[float, number(0, SECONDS_LIMIT)]
Flag = Annotated[bool, json_fields.read_bool]
Text = Annotated[str, partial(json_fields.read_text, minimum=1, maximum=MAX_NAME_LENGTH)]
