"""Warn about valid rules that the servers enforce differently than their author may expect."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import (
    iter_entitlements,
)
from palclient.licenses.options.lint import PROJECT_MISTAKE
from palclient.licenses.options.name_forms import GROUP_TYPES
from palclient.licenses.options.reader import OptionRule, OptionsFile
from palclient.licenses.options.selection import PER_LINE_KEYWORDS, FeatureNameIndex
from palclient.licenses.versions import version_key
from palclient.text.diagnostics import Diagnostic, DiagnosticLog, Token, sorted_diagnostics

_WILDCARD_NAMES = frozenset({"ALL_USERS", "ALL_HOSTS", "ALL_DISPLAYS", "ALL_GROUPS"})


def check_options_enforced(
    options: OptionsFile, license_file: LicenseFile | None
) -> tuple[Diagnostic, ...]:
    """Return warnings about rules in an options file that have no effect, or an unexpected one.

    For example, a PROJECT rule matches nobody, and MAX with ``VERSION=`` applies to the seats of
    all versions.
    """
    log = DiagnosticLog()
    versions = defaultdict[str, set[object]](set)
    for entitlement in iter_entitlements(license_file) if license_file else ():
        versions[entitlement.name].add(version_key(entitlement.version))
    features = FeatureNameIndex(versions)
    limits_for_everyone: dict[object, OptionRule] = {}  # MAX rules for ALL_USERS or ALL_GROUPS
    for rule in options.enforced_rules:
        location = Token(line=rule.line)
        if rule.type == "PROJECT":
            log.warning(location, *PROJECT_MISTAKE)
        if rule.qualifier and rule.keyword not in PER_LINE_KEYWORDS:
            key, value = rule.qualifier
            pools = (versions[feature] for feature in features.find(rule.feature or ""))
            if key == "VERSION" and any({version_key(value)} < pool for pool in pools):
                advice = "The line applies to all seats of the feature."
                log.warning(location, "The qualifier VERSION= is not enforced.", advice)
        # The first limit for everyone caps any higher MAX that comes after it.
        if rule.limits_each:
            limits_for_everyone.setdefault((rule.feature, rule.type), rule)
        elif rule.keyword == "MAX":
            earlier_rule = limits_for_everyone.get((rule.feature, rule.type))
            if earlier_rule and (rule.count or 0) > (earlier_rule.count or 0):
                message = f"This MAX cannot raise the limit for {earlier_rule.name}."
                log.warning(location, message, f"Move it above line {earlier_rule.line}.")
    for number, message, advice in _find_ineffective_rules(options):
        log.warning(Token(line=number), message, advice)
    return sorted_diagnostics(log)


def _find_ineffective_rules(options: OptionsFile) -> Iterator[tuple[int, str, str]]:
    """Yield the line number, message and advice for each options file rule that has no effect.

    Examples are a second LINGER line for the same feature, and ``EXCLUDE SKETCH USER ALL_USERS``,
    which only excludes a user who is literally named ALL_USERS.
    """
    has_groups = any(group.kind == "GROUP" for group in options.groups)
    effective_lines: dict[object, int] = {}
    for rule in options.rules:
        if rule.limits_each:  # MAX for ALL_USERS or ALL_GROUPS
            if rule.type == "GROUP" and not has_groups:
                yield rule.line, "This MAX limits nobody.", "The file has no GROUP line."
        elif rule.type not in GROUP_TYPES and (rule.name or "").upper() in _WILDCARD_NAMES:
            advice = "Only MAX supports USER ALL_USERS and GROUP ALL_GROUPS, in uppercase."
            yield rule.line, f"{rule.name} is treated as a literal {rule.type} name.", advice
        elif rule.keyword in {"LINGER", "MAX_BORROW_HOURS"}:
            key = (rule.keyword, rule.feature, rule.qualifier)
            previous_line = effective_lines.setdefault(key, rule.line)
            if previous_line == rule.line:
                continue
            # Of duplicate rules, the first LINGER applies, but the last MAX_BORROW_HOURS.
            ignored_line = rule.line
            if rule.keyword == "MAX_BORROW_HOURS":
                ignored_line = previous_line
                effective_lines[key] = rule.line
            advice = f"Line {effective_lines[key]} takes priority."
            yield ignored_line, f"This {rule.keyword} has no effect.", advice
