"""Find the rules of an options file that name addresses of only one family, IPv4 or IPv6.

A server that listens on both families sees a computer under the address by which it connects. With
``EXCLUDE MESH INTERNET 10.7.0.*``, a computer of that network still gets a seat over IPv6.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from palclient.licenses.options.addresses import ADDRESS_TYPES, Family, list_families
from palclient.licenses.options.lint import can_never_match
from palclient.licenses.options.reader import OptionsFile
from palserver.model.alerts import Alert, abbreviate_names
from palserver.model.license_lines import PoolLine


def find_single_family_rules(
    options: OptionsFile | None, pools: Mapping[str, Sequence[PoolLine]]
) -> dict[Family, list[int]]:
    """Return the line numbers of an options file's rules that cover only IPv4 or only IPv6.

    A rule is listed under its address family if no rule with the same feature and keyword names the
    other family. For example, ``EXCLUDE MESH INTERNET 10.7.0.*`` on line 4 gives ``{"IPv4": [4]}``,
    unless an EXCLUDE for MESH or an EXCLUDEALL names an IPv6 address.
    """
    if options is None:
        return {}
    groups = [each for each in options.groups if each.kind == "HOST_GROUP"]
    of_group = {each.name: _address_families(each.members) for each in groups}
    by_feature = defaultdict[str | None, list[tuple[str, Family, int]]](list)
    for rule in options.rules:
        if rule.type in ADDRESS_TYPES and rule.name:
            is_group = rule.type == "HOST_GROUP"
            for family in (
                of_group.get(rule.name, ()) if is_group else _address_families([rule.name])
            ):
                keyword = rule.keyword.removesuffix("ALL")
                by_feature[rule.feature].append((keyword, family, rule.line))
    found = defaultdict[Family, set[int]](set)
    for feature, lines in pools.items():
        scopes = {None, feature, *(line.package for line in lines if not line.suite)}
        rules = [each for scope in scopes for each in by_feature.get(scope, ())]
        named = {(keyword, family) for keyword, family, _ in rules}
        for keyword, family, number in rules:
            if (keyword, _other_family(family)) not in named:
                found[family].add(number)
    return {family: sorted(numbers) for family, numbers in sorted(found.items())}


def address_family_alerts(
    one_family: Mapping[Family, Sequence[int]], addresses: Sequence[str]
) -> Iterator[Alert]:
    """Yield warnings of rules that name only IPv4 or only IPv6, if the server listens on both.

    ``one_family`` has the line numbers of such rules in the options file, by address family.
    ``addresses`` are the IP addresses on which the server listens. The address ``::`` counts for
    both families.
    """
    if "::" not in addresses and len({":" in each for each in addresses}) < 2:
        return
    for family, numbers in one_family.items():
        other = _other_family(family)
        lines = (
            f"line{'s' if len(numbers) > 1 else ''} {abbreviate_names([str(n) for n in numbers])}"
        )
        text = (
            f"Rules of the options file name only {family} addresses ({lines}), but the server also"
            f" listens on {other}. They do not match a computer that connects by {other}. Add the"
            f" {other} addresses, for MAX and RESERVE in one HOST_GROUP with the others, and run"
            f" `palserver reread`. Or give --listen an {family} address, and restart the server."
        )
        yield Alert(kind="options", text=text)


def _address_families(names: Iterable[str]) -> set[Family]:
    valid = (name for name in names if not can_never_match("HOST", name))
    return {family for name in valid for family in list_families(name)}


def _other_family(family: Family) -> Family:
    return "IPv6" if family == "IPv4" else "IPv4"
