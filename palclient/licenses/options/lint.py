"""Warn about names in an options file that are valid, but cannot match the intended clients.

Examples are ``USER ann,bob``, which is a single name, and ``HOST 10.0.0.0/8``.
"""

from __future__ import annotations

import re
from collections.abc import Container

from palclient.licenses.options.names import RuleTarget
from palclient.text.diagnostics import DiagnosticLog, Token
from palclient.text.excerpt import format_excerpt
from palclient.text.lexical import IPV4, parse_ipv6

_LIST_ADVICE = "Use one line per name, or list the names in a group, separated by spaces."
_ADDRESS_ADVICE = (
    "Use four numbers from 0 to 255 without leading zeros, or * as a wildcard, as in 10.0.*.*"
)
_WILDCARD_ADVICE = (
    "Netmasks, ranges and ? are not supported. Use * as a wildcard, or list the names in a group."
)

_NUMBER = r"(?:0|[1-9*][0-9*]{0,2}|0\*)"
_is_ipv4_pattern = re.compile(rf"(?=.*\*){_NUMBER}(?:\.{_NUMBER}){{0,3}}").fullmatch


def check_name(
    kind: str,
    token: Token,
    groups: Container[RuleTarget],
    log: DiagnosticLog,
    *,
    is_utf8: bool,
    has_short_form: bool,
) -> None:
    """Warn if a USER, HOST, DISPLAY or INTERNET name is unlikely to match any client.

    ``groups`` is used to detect ``USER staff`` where ``GROUP staff`` was intended.
    ``has_short_form`` says that the name is also listed without its domain, with the same effect.
    """
    name = token.text
    excerpt = format_excerpt(name)
    group_kind = {"USER": "GROUP", "HOST": "HOST_GROUP"}.get(kind, "")
    if not name.isascii() and not is_utf8:
        message = (
            f"{excerpt} may never match, because the file is not UTF-8 and is read as Latin-1."
        )
        log.warning(token, message, "Save the file as UTF-8.")
    elif character := _find_invisible_character(name):
        code_point = f"U+{ord(character):04X}"
        message = f"{excerpt} contains the invisible character {code_point}, so it never matches."
        log.warning(token, message, "Retype the name.")
    elif (group_kind, name) in groups:
        message = f"{excerpt} is read as a single {kind}, not as the {group_kind} with that name."
        advice = f"Write a rule for {group_kind} {excerpt} instead. Groups cannot be nested."
        log.warning(token, message, advice)
    elif advice := _suggest_name_fix(kind, name):
        log.warning(token, f"{kind} {excerpt} never matches.", advice)
    elif kind == "USER" and ("\\" in name or "@" in name):
        # Such a name can still match a Linux account from a directory service.
        message = f"{excerpt} will not match Windows clients, which omit the account's domain."
        account = strip_domain(name)
        if has_short_form and account.strip("*"):
            return
        # A bare * would match everyone.
        addition = (
            f"the account name without the domain, as in {format_excerpt(account)}"
            if account.strip("*")
            else "each account's name without the domain"
        )
        advice = (
            "Linux clients in a domain can send the full name, so list both forms: keep this one,"
            f" and add {addition}. For RESERVE and MAX, put them into one GROUP."
        )
        log.warning(token, message, advice)


def strip_domain(name: str) -> str:
    """Return a user name as Windows clients send it, such as ``kit`` for ``kit@firm.example``."""
    return name.rpartition("\\")[2].partition("@")[0]


def can_never_match(kind: str, name: str) -> bool:
    """Return whether a name, such as ``10.0.0.0/8``, cannot match any client.

    ``kind`` is USER, HOST, DISPLAY or INTERNET.
    """
    return bool(_find_invisible_character(name) or _suggest_name_fix(kind, name))


def _find_invisible_character(name: str) -> str:
    return "" if name.isprintable() else next(char for char in name if not char.isprintable())


def _suggest_name_fix(kind: str, name: str) -> str:
    """Return advice for a malformed name in a rule, or ``""`` if the name looks valid."""
    if not name or name != name.strip(" '"):
        return 'Write just the name, using double quotes (") if it contains spaces.'
    if re.search("[,;|]", name):
        return _LIST_ADVICE
    if re.search(r"[\[\]{}?]", name):
        return _WILDCARD_ADVICE
    return _suggest_host_fix(name) if kind in {"HOST", "INTERNET"} else ""


def _suggest_host_fix(name: str) -> str:
    """Return advice for a malformed host name or address, or ``""`` if it looks valid."""
    if re.search(r"/|\.\.|^[0-9.]*\.[0-9]+-[0-9.]+$", name):  # A netmask or range.
        return _WILDCARD_ADVICE
    if name.lower().startswith("::ffff:"):  # An IPv4-mapped IPv6 address.
        return _ADDRESS_ADVICE
    if re.fullmatch(r"[0-9*]*\.[0-9.*]*", name):  # Only digits, dots and wildcards.
        return "" if re.fullmatch(IPV4, name) or _is_ipv4_pattern(name) else _ADDRESS_ADVICE
    if name.startswith("."):
        return "To match every computer in a domain, put * before the first dot."
    is_ipv6 = ":" in name and ("*" in name or parse_ipv6(name) is not None)
    if not is_ipv6 and re.search(r"[:@\\ ]", name):
        return "Specify a single host name or address, without a port or user name."
    return ""
