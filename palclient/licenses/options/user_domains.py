r"""Find the users whom an options file splits in two, by naming them with and without a domain.

A domain is normally ignored if either the rule or the client omits it. But a file with both ``kit``
and ``FIRM\kit`` means two people, so one new line can take kit out of all the other rules.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from palclient.licenses.options.findings import Finding, FindingKind
from palclient.licenses.options.name_forms import has_wildcard, strip_domain
from palclient.text.diagnostics import Token
from palclient.text.excerpt import format_excerpt
from palclient.text.pacing import paced


class ListedUser(NamedTuple):
    """One mention of a user in a rule or group.

    Attributes:
        name: The name as it is compared.
        spelling: The name as it is written.
        effect: Equal for the lines that act like one rule with several names.
        rules: The keyword and lowercase feature ("" for all) of each rule that it is subject to.
    """

    name: str
    spelling: str
    at: Token
    effect: object
    rules: Iterable[tuple[str, str]]


def check_user_domains(users: Sequence[ListedUser]) -> Iterator[Finding]:
    """Yield the names with a domain that do not match their account, unless that is listed too."""
    mentions = defaultdict[str, list[ListedUser]](list)
    for user in paced(users):
        mentions[user.name].append(user)
    for name, qualified in paced(mentions.items()):
        account = strip_domain(name)
        bare = mentions.get(account, [])
        if account == name or not (bare or has_wildcard(account)):
            continue
        bare_effects = {user.effect for user in bare} if account.strip("*") else set()
        unmatched = [user for user in qualified if user.effect not in bare_effects]
        if has_wildcard(account):
            yield from map(_report_pattern, unmatched[:1])
        elif {user.effect for user in qualified} != bare_effects:
            finding = _report_split((unmatched or qualified)[0], is_unmatched=bool(unmatched))
            yield finding._replace(is_harmless=_is_deliberate(bare, qualified))


def _is_deliberate(bare: Sequence[ListedUser], qualified: Sequence[ListedUser]) -> bool:
    """Return whether a feature admits the account and excludes its namesake from a domain."""
    included = _list_features(bare, "INCLUDE")
    excluded = _list_features(qualified, "EXCLUDE")
    if _list_features(bare, "INCLUDE_BORROW") & _list_features(qualified, "EXCLUDE_BORROW"):
        return True
    return bool(included and excluded) and bool(included & excluded or "" in included | excluded)


def _list_features(users: Sequence[ListedUser], keyword: str) -> set[str]:
    keywords = {keyword, f"{keyword}ALL"}
    return {feature for user in users for word, feature in user.rules if word in keywords}


def _explain_kept_domain(user: ListedUser) -> str:
    name = format_excerpt(user.spelling)
    return f"{name} will not match Windows clients, which omit the account's domain."


def _report_pattern(user: ListedUser) -> Finding:
    advice = "A pattern only matches clients that send the domain, so add each account's name."
    return Finding(FindingKind.REMARK, user.at, _explain_kept_domain(user), advice)


def _report_split(user: ListedUser, *, is_unmatched: bool) -> Finding:
    account = format_excerpt(strip_domain(user.spelling))
    message = f"The rules for {account} do not all apply to {format_excerpt(user.spelling)}."
    advice = (
        f"The file also has {account}, so the two are different users. If they are the same person,"
        " use one spelling throughout."
    )
    if is_unmatched:
        message = _explain_kept_domain(user)
    identity = ascii(("SPLIT", user.name))
    return Finding(FindingKind.SPLIT_USER, user.at, message, advice, identity, is_void=True)
