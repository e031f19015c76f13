"""Compare the IPv6 addresses of an options file by their groups, however they are written.

An IPv6 address has eight groups. Its short form leaves out leading zeros, and has ``::`` for a run
of groups that are zero. So the text ``fd12:0:0:*`` does not match the text ``fd12::9``, although
that address begins with these groups. Therefore both are first written with all their groups.
"""

from __future__ import annotations

import re
from typing import Literal

from palclient.text.lexical import list_spellings

Family = Literal["IPv4", "IPv6"]

ADDRESS_TYPES = ("INTERNET", "HOST", "HOST_GROUP")
"""The types of a rule whose name is compared with the address of a client."""

_GROUPS = 8
_is_group = re.compile(r"[0-9A-Fa-f*]{1,4}").fullmatch


def spell_address(address: str) -> tuple[str, ...]:
    """Return the forms of a client's IPv6 address that a pattern may match; other text as it is.

    >>> spell_address("fd12::9")
    ('fd12::9', 'fd12:0000:0000:0000:0000:0000:0000:0009', 'fd12:0:0:0:0:0:0:9')
    """
    forms = list_spellings(address)
    return forms if len(forms) == 1 else (*forms, _join(forms[1].split(":"), digits=1))


def spell_pattern(pattern: str) -> list[str]:
    """Return a name of a rule as it is, and then, for an IPv6 pattern, its forms without ``::``.

    A client matches the pattern if one of these matches a form from `spell_address`. Each form
    comes without and with leading zeros, since a group such as ``0a*`` matches only with them.

    A ``*`` can stand for several groups, so ``::`` may be any run of zeros that leaves room for the
    written groups. As in the short form, the run has at least two groups, unless seven are written.
    Otherwise ``2001:db8::*`` would also match the next subnet, ``2001:db8:0:1::``.

    >>> spell_pattern("1:02:3:4::*")[1::2]
    ['1:2:3:4:0:0:*', '1:2:3:4:0:0:0:*']
    """
    start, gap, end = pattern.partition("::")
    before = start.split(":") if start else []
    after = end.split(":") if end else []
    room = _GROUPS - len(before) - len(after)
    is_valid = all(map(_is_group, before + after)) and room >= (1 if gap else 0)
    if "*" not in pattern or ":" not in pattern or not is_valid:
        return [pattern]
    runs = range(min(2, room), room + 1) if gap else [0]
    forms = [[*before, *["0"] * zeros, *after] for zeros in runs]
    return [pattern, *(_join(groups, digits=digits) for groups in forms for digits in (1, 4))]


def _join(groups: list[str], *, digits: int) -> str:
    """Join groups by colons. Each group without ``*`` is padded with zeros to ``digits``."""
    return ":".join(each if "*" in each else f"{int(each, 16):0{digits}x}" for each in groups)


def list_families(name: str) -> tuple[Family, ...]:
    """Return the families of the addresses that a name in a rule matches; none for a host name.

    >>> [list_families(each) for each in ("10.7.*", "fd12:*", "*", "lab*")]
    [('IPv4',), ('IPv6',), ('IPv4', 'IPv6'), ()]
    """
    if not name.strip("*"):
        return "IPv4", "IPv6"
    if ":" in name:
        return ("IPv6",)
    return ("IPv4",) if "." in name and not name.strip("0123456789.*") else ()
