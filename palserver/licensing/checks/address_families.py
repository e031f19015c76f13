"""Find options file rules that cover only one address family, IPv4 or IPv6.

Rules match the address that a client connects from. On a dual-stack server, a client can therefore
bypass ``EXCLUDE MESH INTERNET 10.7.0.*`` by connecting over IPv6.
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
    """Return the line numbers of the rules that cover only IPv4 or only IPv6, by family.

    Clients can bypass such rules by using the other family. For example, ``EXCLUDE MESH INTERNET
    10.7.0.*`` on line 4 gives ``{"IPv4": [4]}``, unless MESH also has an IPv6 exclusion.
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
    rule_lines: Mapping[Family, Sequence[int]], listen_addresses: Sequence[str]
) -> Iterator[Alert]:
    """Warn about rules that cover only IPv4 or only IPv6, if the server listens on both.

    ``rule_lines`` has the line numbers of those rules in the options file, by address family.
    """
    if "::" not in listen_addresses and len({":" in address for address in listen_addresses}) < 2:
        return
    for family, numbers in rule_lines.items():
        other = _other_family(family)
        lines = (
            f"line{'s' if len(numbers) > 1 else ''} {abbreviate_names([str(n) for n in numbers])}"
        )
        text = (
            f"Some rules in the options file list only {family} addresses ({lines}), but the server"
            f" also listens on {other}. These rules do not match clients that connect over {other}."
            f" Add the {other} addresses and run `palserver reread`. For MAX and RESERVE, put both"
            f" kinds of address in one HOST_GROUP. Alternatively, set --listen to an {family}"
            " address and restart the server."
        )
        yield Alert(kind="options", text=text)


def _address_families(names: Iterable[str]) -> set[Family]:
    valid = (name for name in names if not can_never_match("HOST", name))
    return {family for name in valid for family in list_families(name)}


def _other_family(family: Family) -> Family:
    return "IPv6" if family == "IPv4" else "IPv4"
