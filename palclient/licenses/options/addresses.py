"""Expand IPv6 addresses and patterns, so that the rules of an options file can match them.

The short form of an address omits leading zeros, and replaces a run of zero groups with ``::``. The
pattern ``fd12:0:0:*`` therefore does not match the text ``fd12::9``, but does match its expanded
form, ``fd12:0:0:0:0:0:0:9``.
"""

from __future__ import annotations

import re
from typing import Literal

from palclient.licenses.options.networks import parse_address_range
from palclient.text.lexical import list_host_spellings

Family = Literal["IPv4", "IPv6"]

ADDRESS_TYPES = ("INTERNET", "HOST", "HOST_GROUP")
"""The rule types that are matched against a client's address."""

_IPV6_GROUP_COUNT = 8
_is_group = re.compile(r"[0-9A-Fa-f*]{1,4}").fullmatch


def list_address_forms(address: str) -> tuple[str, ...]:
    """Return an IPv6 address in short form, and expanded with and without leading zeros.

    Any other text has only one form.

    >>> list_address_forms("fd12::9")
    ('fd12::9', 'fd12:0000:0000:0000:0000:0000:0000:0009', 'fd12:0:0:0:0:0:0:9')
    """
    forms = list_host_spellings(address)
    if len(forms) == 1:
        return forms
    expanded = forms[1]
    return *forms, _format_ipv6(expanded.split(":"), digits=1)


def expand_ipv6_pattern(pattern: str) -> list[str]:
    """Return ``pattern`` and, if it is an IPv6 wildcard pattern, each way to expand its ``::``.

    A ``*`` can span several groups, so the number of zero groups in ``::`` is unknown. Each
    expansion is returned without and with leading zeros.

    >>> expand_ipv6_pattern("1:2:3:4:5::*")
    ['1:2:3:4:5::*', '1:2:3:4:5:0:0:*', '0001:0002:0003:0004:0005:0000:0000:*']
    """
    head, double_colon, tail = pattern.partition("::")
    head_groups = head.split(":") if head else []
    tail_groups = tail.split(":") if tail else []
    max_zeros = _IPV6_GROUP_COUNT - len(head_groups) - len(tail_groups)
    has_valid_length = max_zeros >= (1 if double_colon else 0)
    is_valid = has_valid_length and all(map(_is_group, head_groups + tail_groups))
    if "*" not in pattern or ":" not in pattern or not is_valid:
        return [pattern]
    # Expand ``::`` to at least two zero groups if there is room. Otherwise ``2001:db8::*`` would
    # become ``2001:db8:0:*``, which matches other subnets too.
    min_zeros = min(2, max_zeros)
    zero_counts = range(min_zeros, max_zeros + 1) if double_colon else [0]
    expansions = [pattern]
    for zero_count in zero_counts:
        groups = head_groups + ["0"] * zero_count + tail_groups
        # A group such as ``0a*`` only matches an address with leading zeros.
        expansions += [_format_ipv6(groups, digits=1), _format_ipv6(groups, digits=4)]
    return expansions


def _format_ipv6(groups: list[str], *, digits: int) -> str:
    """Join IPv6 groups with colons, zero-padding each to ``digits`` unless it has a wildcard."""
    return ":".join(group if "*" in group else f"{int(group, 16):0{digits}x}" for group in groups)


def list_families(name: str) -> tuple[Family, ...]:
    """Return the address families that a rule's name can match, or none for a host name.

    >>> [list_families(name) for name in ("10.7.*", "fd12:*", "*", "lab*")]
    [('IPv4',), ('IPv6',), ('IPv4', 'IPv6'), ()]
    """
    if not name.strip("*"):
        return "IPv4", "IPv6"
    if ":" in name:
        return ("IPv6",)
    is_ipv4_pattern = "." in name and not name.strip("0123456789.*?")
    return ("IPv4",) if is_ipv4_pattern or parse_address_range(name) else ()
