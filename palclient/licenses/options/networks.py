"""Parse the networks and address ranges in rules, and find those that contain an address."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from ipaddress import ip_address, ip_network
from typing import Generic, NamedTuple, TypeVar

Value = TypeVar("Value")

# A range within one number of an IPv4 address: ``10.0.0.5-20`` or ``10.0.5-20.*``.
_match_octet_range = re.compile(r"((?:[0-9]+\.){1,3})([0-9]+)-([0-9]+)((?:\.\*){0,2})").fullmatch


class AddressRange(NamedTuple):
    """The addresses from ``first`` to ``last``, inclusive, of IP ``version`` 4 or 6."""

    version: int
    first: int
    last: int


def parse_address_range(text: str) -> AddressRange | None:
    """Parse a network, such as ``10.0.0.0/8``, or a range; return None for any other text.

    >>> parse_address_range("10.0.0.0/255.255.254.0") == parse_address_range("10.0.0-1.*")
    True
    >>> parse_address_range("10.0.0.5-20") == parse_address_range("10.0.0.5-10.0.0.20")
    True
    """
    try:
        if "/" in text:
            network = ip_network(text, strict=False)
            return AddressRange(network.version, int(network[0]), int(network[-1]))
        if "-" in text and (text[0].isdigit() or ":" in text):
            first, last = map(ip_address, _split_range(text))
            if first.version == last.version and int(first) <= int(last):
                return AddressRange(first.version, int(first), int(last))
    except ValueError:
        pass
    return None


def _split_range(text: str) -> list[str]:
    """Return the first and the last address of a range, written in full."""
    match = _match_octet_range(text)
    if not match:
        return text.split("-")
    prefix, first, last, wildcards = match.groups()
    free_octets = 3 - prefix.count(".") if wildcards else 0
    return [prefix + first + ".0" * free_octets, prefix + last + ".255" * free_octets]


class AddressRangeIndex(Generic[Value]):
    """Maps address ranges to values.

    A range is stored under the smallest network that contains it, so a lookup takes one step for
    each network size, however many ranges there are.
    """

    def __init__(self) -> None:
        # By IP version and number of host bits, and then by the network's prefix.
        self._ranges: defaultdict[tuple[int, int], dict[int, list[tuple[AddressRange, Value]]]] = (
            defaultdict(dict)
        )

    def add(self, addresses: AddressRange, value: Value) -> None:
        """Index ``value`` under a range."""
        host_bits = (addresses.first ^ addresses.last).bit_length()
        by_prefix = self._ranges[addresses.version, host_bits]
        by_prefix.setdefault(addresses.first >> host_bits, []).append((addresses, value))

    def find(self, text: str) -> Iterator[Value]:
        """Yield the value of each range that contains an address; none if ``text`` is not one."""
        if not self._ranges:
            return
        try:
            address = ip_address(text)
        except ValueError:
            return
        number = int(address)
        for (version, host_bits), by_prefix in self._ranges.items():
            if version == address.version:
                for addresses, value in by_prefix.get(number >> host_bits, ()):
                    if addresses.first <= number <= addresses.last:
                        yield value
