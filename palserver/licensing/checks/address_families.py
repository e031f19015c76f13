"""Find options file rules that cover only one address family, IPv4 or IPv6.

Rules match the address that a client connects from. On a dual-stack server, a client can therefore
bypass ``EXCLUDE MESH INTERNET 10.7.0.*`` by connecting over IPv6.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from palclient.licenses.options.addresses import ADDRESS_TYPES, Family, list_families
from palclient.licenses.options.lint import can_never_match
from palclient.licenses.options.name_forms import expand_name
from palclient.licenses.options.reader import OptionsFile
from palserver.licensing.rules.rule_scopes import Pools, resolve_rules
from palserver.model.alerts import Alert, abbreviate_names


def find_single_family_rules(options: OptionsFile | None, pools: Pools) -> dict[Family, list[int]]:
    """Return the line numbers of the rules that cover only IPv4 or only IPv6, by family.

    Clients can bypass such rules by using the other family. For example, ``EXCLUDE MESH INTERNET
    10.7.0.*`` on line 4 gives ``{"IPv4": [4]}``, unless MESH also has an IPv6 exclusion.
    """
    if options is None:
        return {}
    rules_by_feature = _index_address_rules(options, pools)
    line_numbers = defaultdict[Family, set[int]](set)
    for feature, lines in pools.items():
        # A rule can apply to all features (None), this feature, or a package that contains it.
        scopes = {None, feature, *(line.package for line in lines if not line.suite)}
        rules = [rule for scope in scopes for rule in rules_by_feature.get(scope, ())]
        covered = {(keyword, family) for keyword, family, _ in rules}
        for keyword, family, line_number in rules:
            if (keyword, _other_family(family)) not in covered:
                line_numbers[family].add(line_number)
    return {family: sorted(numbers) for family, numbers in sorted(line_numbers.items())}


def _index_address_rules(
    options: OptionsFile, pools: Pools
) -> dict[str | None, list[tuple[str, Family, int]]]:
    """Group the rules that match IP addresses by feature, as ``(keyword, family, line number)``."""
    host_groups = [group for group in options.groups if group.kind == "HOST_GROUP"]
    group_families = {group.name: _address_families(group.members) for group in host_groups}
    by_feature = defaultdict[str | None, list[tuple[str, Family, int]]](list)
    for rule in resolve_rules(options.rules, pools):
        if rule.type in ADDRESS_TYPES and rule.name and rule.target:
            if rule.type == "HOST_GROUP":
                families = group_families.get(rule.name, set())
            else:
                families = _address_families([rule.name])
            keyword = rule.keyword.removesuffix("ALL")  # Treat EXCLUDEALL like EXCLUDE.
            for family in families:
                by_feature[rule.feature].append((keyword, family, rule.line))
    return by_feature


def address_family_alerts(
    rule_lines: Mapping[Family, Sequence[int]], listen_addresses: Sequence[str]
) -> Iterator[Alert]:
    """Warn about rules that cover only IPv4 or only IPv6, if the server listens on both.

    ``rule_lines`` has the line numbers of those rules in the options file, by address family.
    """
    families = {"IPv6" if ":" in address else "IPv4" for address in listen_addresses}
    is_dual_stack = "::" in listen_addresses or len(families) > 1
    if not is_dual_stack:
        return
    for family, numbers in rule_lines.items():
        other = _other_family(family)
        noun = "lines" if len(numbers) > 1 else "line"
        lines = f"{noun} {abbreviate_names([str(number) for number in numbers])}"
        text = (
            f"Some rules in the options file list only {family} addresses ({lines}), but the server"
            f" also listens on {other}. These rules do not match clients that connect over {other}."
            f" Add the {other} addresses and run `palserver reread`. For MAX and RESERVE, put both"
            f" kinds of address in one HOST_GROUP. Alternatively, set --listen to an {family}"
            " address and restart the server."
        )
        yield Alert(kind="options", text=text)


def _address_families(names: Iterable[str]) -> set[Family]:
    expanded = (part for name in names for part in expand_name("HOST", name))
    valid = (name for name in expanded if not can_never_match("HOST", name))
    return {family for name in valid for family in list_families(name)}


def _other_family(family: Family) -> Family:
    return "IPv6" if family == "IPv4" else "IPv4"
