"""The one order of feature versions, for servers, clients and reports."""

from __future__ import annotations

from functools import lru_cache

_DIGITS = 10


@lru_cache(maxsize=10_000)  # a checkout asks several times for each line of its feature
def version_key(version: str) -> tuple[int, ...]:
    """Return what to compare a version by; empty if the text is not a version.

    The first two parts are a decimal number, as in FLEXnet. Further parts are whole numbers.

    >>> sorted(["8.5.10", "10", "8.5", "8.10", "8.5.9"], key=version_key)
    ['8.10', '8.5', '8.5.9', '8.5.10', '10']
    >>> version_key("8") == version_key("8.0.0"), version_key("8.1") == version_key("8.10")
    (True, True)
    """
    parts = version.split(".")
    if not all(part.isascii() and part.isdecimal() and len(part) <= _DIGITS for part in parts):
        return ()
    parts[1:2] = [fraction.ljust(_DIGITS, "0") for fraction in parts[1:2]]
    numbers = list(map(int, parts))
    while len(numbers) > 1 and not numbers[-1]:
        numbers.pop()
    return tuple(numbers)
