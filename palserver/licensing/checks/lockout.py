"""Find the features that an options file denies to every client, to warn of such a file.

The rules are tried on made-up clients. Two of these clients have user and host names that no rule
mentions. The other clients have the names that INCLUDE, MAX and RESERVE rules mention. A feature is
reported only if all of them are denied.

A wildcard, as in ``INCLUDE DRAW HOST lab*``, admits names that cannot all be tried. Such a feature
is reported only if EXCLUDE rules bar everybody.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice, product
from math import prod

from palclient.licenses.options.lint import can_never_match
from palclient.licenses.options.names import is_like_address
from palclient.licenses.options.reader import OptionRule, OptionsFile
from palserver.licensing.rules.option_rules import Holder, OptionRules, build_option_rules
from palserver.model.license_lines import PoolLine, all_spans, count_seats
from palserver.model.requests import ADDRESS_KEY

MAX_SAMPLE_CLIENTS = 200
"""The most made-up clients that are tried for one feature."""

_ALLOW_KEYWORDS = frozenset({"INCLUDE", "INCLUDEALL", "MAX", "RESERVE"})
_CLIENT_FIELD_BY_RULE_TYPE = {
    "USER": "user",
    "HOST": "host",
    "DISPLAY": "display",
    "INTERNET": ADDRESS_KEY,
}
# Two clients that no rule names. Their names and addresses have nothing in common, so only a rule
# for everybody matches both.
_UNLISTED_CLIENTS = (
    {"user": "q7zk", "host": "q7zk", "display": "", ADDRESS_KEY: "192.0.2.77"},
    {"user": "Wx9", "host": "Wx9", "display": "", ADDRESS_KEY: "203.5.113.4"},
)


def find_locked_out_features(
    options: OptionsFile | None, pools: Mapping[str, Sequence[PoolLine]]
) -> dict[str, str]:
    """Return the features that the options file denies to every client, each with the cause.

    The cause is a sentence that names a line of the options file.
    """
    if options is None:
        return {}
    rules = build_option_rules(options, pools)
    closed = {}
    groups = {(each.kind, each.name): each.members for each in reversed(options.groups)}
    admitting = defaultdict[str | None, list[OptionRule]](list)
    for rule in options.enforced_rules:
        if rule.keyword in _ALLOW_KEYWORDS:
            admitting[rule.feature].append(rule)
    for feature, lines in pools.items():
        seats = count_seats(all_spans(lines))
        if not (cause := _explain_denial(rules, feature, seats, _UNLISTED_CLIENTS[0])):
            continue
        scopes = {None, feature, *(line.package for line in lines)}
        clients = _build_sample_clients(
            _iter_client_values((r for s in scopes for r in admitting[s]), groups)
        )
        if all(_is_excluded(rules, feature, each) for each in _UNLISTED_CLIENTS) or (
            clients and all(_explain_denial(rules, feature, seats, each) for each in clients)
        ):
            closed[feature] = cause
    return closed


def _is_excluded(rules: OptionRules, feature: str, client: Holder) -> bool:
    refused = rules.check_access(feature, client)
    return refused is not None and str(refused.body["type"]).endswith(":excluded")


def _explain_denial(rules: OptionRules, feature: str, seats: int, client: Holder) -> str:
    """Return why the options file denies a client even if all seats are free; else ""."""
    if refused := rules.check_access(feature, client):
        return str(refused.body["detail"])
    kind = rules.get_quotas(feature, client)
    if limit := next((each for each in kind.limits if not each.seats), None):
        return f"Line {limit.line} of the options file has a MAX of 0."
    if not kind.reserve_lines and rules.count_reserved_for_any_version(feature) >= seats > 0:
        return f"The options file reserves all seats (line {rules.reserve_rules(feature)[0].line})."
    return ""


def _iter_client_values(
    rules: Iterable[OptionRule], groups: Mapping[tuple[str, str], Sequence[str]]
) -> Iterator[tuple[str, str]]:
    """Yield each name in these rules or their groups, as a pair such as ``("user", "ann")``."""
    for rule in rules:
        kind = rule.type or ""
        name = rule.name or ""
        plain = {"GROUP": "USER", "HOST_GROUP": "HOST"}.get(kind, kind)
        for each in (name,) if kind == plain else groups.get((kind, name), ()):
            if plain in _CLIENT_FIELD_BY_RULE_TYPE and not can_never_match(plain, each):
                is_address = plain == "HOST" and is_like_address(each)
                yield ADDRESS_KEY if is_address else _CLIENT_FIELD_BY_RULE_TYPE[plain], each


def _build_sample_clients(names: Iterable[tuple[str, str]]) -> list[Holder]:
    """Return made-up clients with each combination of these users, hosts, displays and addresses.

    The list is empty if a name has a wildcard, or if there are more than `MAX_SAMPLE_CLIENTS`
    combinations.
    """
    values = {
        member: [each[member] for each in _UNLISTED_CLIENTS] for member in _UNLISTED_CLIENTS[0]
    }
    values["display"] = [""]
    for member, name in islice(names, MAX_SAMPLE_CLIENTS):
        if "*" in name:
            return []
        values[member].append(name)
    if prod(map(len, values.values())) > MAX_SAMPLE_CLIENTS:
        return []
    return [dict(zip(values, each, strict=True)) for each in product(*values.values())]
