"""Judge the license files and the options file of a server. No I/O.

``palserver run``, ``reread`` and ``check``, and ``palclient license lint`` all use `judge_files`.
An error keeps a server from starting; a warning does not. What depends on the machine or on a
running server is added in ``palserver.site``.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import date

from palclient.errors import ConfigError
from palclient.licenses.enforcement import (
    check_license_enforced,
    check_options_enforced,
    not_served,
)
from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.packages import entitlements
from palclient.licenses.file.several_files import join_licenses
from palclient.licenses.file.signing import Signature, check_signature, read_sign
from palclient.licenses.file.wrong_formats import WORDS, find_quoted_printable
from palclient.licenses.lines_of_day import choose_lines
from palclient.licenses.options.reader import OptionsFile, check_options
from palclient.text.diagnostics import Diagnostic, DiagnosticLog, Token, sorted_diagnostics
from palclient.text.excerpt import clip

POOL_LIMIT = 10_000_000
"""Seats of one feature. A server's table has a bit for each."""

RESTORE = "Restore the file as the publisher sent it; only hosts, ports and paths may be changed."

_SIGNATURE_ERRORS = {
    Signature.ALTERED: "The signature of {} does not fit: the line, or a host ID on a SERVER line,"
    " was changed after it was signed.",
    Signature.STRANGER: "{} is signed by another key.",
    Signature.FOREIGN: "{} has a vendor's own signature, which only the vendor can check.",
    Signature.MISSING: "{} has no signature.",
}

# Another algorithm or form, or more fields. A damaged signature of today's form has neither.
_match_newer_sign = re.compile(
    r"(?!ed25519:)[a-z][a-z0-9_.-]*:.+|ed25519(?::[^:]+){3,}", re.ASCII
).fullmatch


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A problem, and the file that it is in."""

    path: str | None
    problem: Diagnostic

    def __str__(self) -> str:
        problem = self.problem
        return f"{self.path or 'license file'}, line {problem.line}: {self.text}"

    @property
    def text(self) -> str:
        """The cause and the remedy."""
        return f"{self.problem.message} {self.problem.advice}".strip()


@dataclass(frozen=True, slots=True, kw_only=True)
class Judgment:
    """What a server would serve of its files, and what is wrong with them.

    Attributes:
        license: The joined files, with the lines that are served.
        unchecked: Why signatures were not checked; empty if they were.
    """

    license: LicenseFile
    findings: tuple[Finding, ...]
    unchecked: str = ""

    @property
    def errors(self) -> tuple[Finding, ...]:
        """Why a server refuses these files; none if it serves them."""
        return tuple(each for each in self.findings if each.problem.severity == "error")


def judge_files(
    licenses: Sequence[LicenseFile],
    options: OptionsFile | None = None,
    *,
    today: date,
    publisher: bytes | None = None,
    main: LicenseFile | None = None,
) -> Judgment:
    """Say what a server would serve of these files, and what is wrong with them.

    Args:
        licenses: At least one file, as `read_license_file` returns it.
        options: The options file, if there is one.
        today: Decides between the FEATURE lines of several files.
        publisher: The public key that must have signed all lines; None for any.
        main: The file whose SERVER lines and valid FEATURE lines outrank those of the others.
    """
    joined = join_licenses(licenses, main)
    served = choose_lines(joined, today, has_main=main is not None)
    log, unchecked = DiagnosticLog(), ""
    # The signatures of a file for other servers cannot fit, which needs no further words.
    if not (joined.parts and joined.errors):
        try:
            _check_signatures(joined, publisher, log)
        except ConfigError as error:
            unchecked = error.advice
    adding = tuple(line for line in served.features if line.line not in served.rivals)
    _check_pools(replace(served, features=adding), log)
    chosen = {line.line for line in adding}
    # Rivals add nothing up. The others may take over later, when nobody is there to be told.
    for line in joined.features:
        if line.line not in chosen and not line.is_expired(today):
            _check_pools(replace(joined, features=(line,)), log)
    problems = [*served.problems, *sorted_diagnostics(log), *check_license_enforced(served)]
    findings = place_problems(served, problems)
    for file in licenses:
        findings = _blame_mail(file, findings)
    if options is not None:
        findings += judge_options(options, served, today)
    return Judgment(license=served, findings=tuple(findings), unchecked=unchecked)


def judge_options(
    options: OptionsFile, license_file: LicenseFile | None, today: date
) -> list[Finding]:
    """Return what is wrong with an options file, also in view of a license."""
    problems = [*options.problems, *check_options_enforced(options, license_file)]
    problems += check_options(options, license_file, today) if license_file else ()
    return [Finding(path=options.path, problem=each) for each in sorted(problems, key=_position)]


def place_problems(joined: LicenseFile, problems: Iterable[Diagnostic]) -> list[Finding]:
    """Give problems of the joined text, and the lines that they cite, their place in a file."""

    def place(problem: Diagnostic) -> Finding:
        path, line = joined.locate(problem.line)

        def cite(match: re.Match[str]) -> str:
            other, number = joined.locate(int(match[1]))
            return f"line {number}" + (f" of {other}" if other != path else "")

        message = re.sub(r"(?<!SERVER )\bline ([0-9]{1,9})\b", cite, problem.message)
        return Finding(path=path, problem=replace(problem, line=line, message=message))

    return [place(each) for each in sorted(problems, key=_position)]


def _position(problem: Diagnostic) -> tuple[int, int]:
    return problem.line, problem.column


def _check_signatures(joined: LicenseFile, publisher: bytes | None, log: DiagnosticLog) -> None:
    """If one line has a signature of this project's form, each needs one that fits."""
    lines: list[FeatureLine | PackageLine] = [*joined.features, *joined.packages]
    signed = next((line for line in lines if read_sign(line.sign or "")), None)
    for line in lines if signed or publisher else ():
        found = check_signature(joined, line, by=publisher)
        at, name = Token(line=line.line), clip(line.name)
        if found is Signature.ALTERED and _match_newer_sign(line.sign or ""):
            what = f"The signature of {name} has a form that is newer than this version."
            log.error(at, what, "Install a newer version, or ask the publisher which one it needs.")
        elif found in {Signature.FOREIGN, Signature.MISSING} and signed and not publisher:
            _report_mixed(line, signed, found, log)
        elif found is not Signature.FITS:
            log.error(at, _SIGNATURE_ERRORS[found].format(name), RESTORE)


def _report_mixed(
    line: FeatureLine | PackageLine,
    signed: FeatureLine | PackageLine,
    found: Signature,
    log: DiagnosticLog,
) -> None:
    has = "no signature" if found is Signature.MISSING else "a signature of another kind"
    what = (
        f"{clip(line.name)} has {has}, and line {signed.line} is signed with palclient."
        " Such lines cannot share a file or a server."
    )
    apart = "Serve the license of each vendor with a palserver, port and state folder of its own."
    log.error(Token(line=line.line), what, RESTORE if line.vendor == signed.vendor else apart)


def _check_pools(served: LicenseFile, log: DiagnosticLog) -> None:
    unserved = dict(not_served(served))
    seats = Counter[str]()
    for each in entitlements(served):
        if each.line.line not in unserved and seats[each.name] <= POOL_LIMIT:
            seats[each.name] += each.count + each.overdraft
            if seats[each.name] > POOL_LIMIT:
                what = f"{clip(each.name)} has {seats[each.name]} seats."
                advice = f"A server takes at most {POOL_LIMIT:,}. Ask the publisher for fewer."
                log.error(Token(line=each.line.line), what, advice)
    is_complete = served.features or served.use_server or served.errors
    if served.servers and served.vendors and not is_complete:
        advice = "Use the complete license file for the server, as the publisher sent it."
        log.error(Token(line=served.vendors[-1].line), "The file has no FEATURE line.", advice)


def _blame_mail(file: LicenseFile, findings: list[Finding]) -> list[Finding]:
    """If a file is the source of a mail, say that in the place of the errors that it has led to.

    The reader does so only for errors that it finds itself. But such a file may fail only beside
    other files, or not at all, and then has ``3D`` before its values.
    """
    line = find_quoted_printable(file.text)
    if not line:
        return findings
    own = {e for e in findings if e.problem.severity == "error" and e.path == file.path}
    message, advice = WORDS["mail"]
    cause = Diagnostic(
        line=line, column=1, severity="error" if own else "warning", message=message, advice=advice
    )
    return [Finding(path=file.path, problem=cause), *(e for e in findings if e not in own)]
