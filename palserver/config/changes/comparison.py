"""Compare a server's new license, options and certificate files with those in force. No I/O.

The result says what changes, and who would lose seats.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from palclient.licenses.enforcement import find_unserved_lines
from palclient.licenses.file.lexer import split_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.overlapping_orders import find_signers
from palclient.licenses.versions import version_key
from palclient.secrecy import hide_secrets
from palclient.text.excerpt import escape_as_word
from palserver.config.changes.license_diff import (
    SEAT_AND_DATE_FIELDS,
    LinesBySubject,
    describe_line_changes,
    group_line_fields,
)
from palserver.config.files.loader import LoadedFiles
from palserver.config.files.tls import CertificateSummary
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.tracking.sharing import get_feature
from palserver.model.addresses import format_server_name
from palserver.model.alerts import MAX_NAMES_SHOWN, abbreviate_names
from palserver.model.license_lines import all_spans, count_seats, format_expiry_date
from palserver.model.seats import SeatRecord, require_grant

FORCE_ADVICE = "If this is meant, run `palserver reread --force`."


class LicenseLineSummary(NamedTuple):
    """The count, version and dates of one license line. Times are in seconds since 1970."""

    seats: int
    version: str
    from_s: float
    until_s: float


class FeatureCheckouts(NamedTuple):
    """How many checkouts hold one version of a feature, and ``user@host`` of the first few."""

    feature: str
    version: str
    checkouts: int = 0
    holders: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigSummary:
    """A summary of a server's license, options and certificates, for comparing old and new files.

    It is stored in the state folder, and a running server sends it to ``palserver check`` as JSON.
    Other releases read both, so the names of the fields must not change.

    Attributes:
        pools: The served license lines of each feature.
        signers: For each feature, the publishers' public keys that have signed its lines. An empty
            string stands for unsigned lines.
        rules: The lines of the options file, without comments.
        certificates: The certificate for clients under ``TLS``, and the one for etcd under
            ``etcd``.
        access_keys: The first 16 digits of the hash of each access key.
        servers: The hosts and ports of the SERVER lines, written as in SERVERNAME.
        closed: The features that the options file lets nobody use, each with the cause.
        licenses: The paths of the license files.
        left_out: The files that ``--license`` names but that are not served, each with the cause.
        shared: For each feature, how many seats to subtract from the sum of its lines, because
            rival orders are not added up. For example, rival orders of 5 and 3 seats give 5 seats
            instead of 8, so the value is 3.
        terms: Every keyword and value of every license line. None if the summary comes from a
            server older than 0.4.0.
        unserved: The features that the license names but of which the server serves no line, each
            with the cause.
        has_foreign_certificate: Whether the TLS certificate is for none of the server's names.
        allows_plain: Whether ``--allow-plain`` is set, so that clients may connect without TLS.
    """

    pools: Mapping[str, Sequence[LicenseLineSummary]]
    signers: Mapping[str, Sequence[str]]
    rules: Sequence[str]
    certificates: Mapping[str, CertificateSummary]
    access_keys: Sequence[str]
    servers: str
    closed: Mapping[str, str]
    licenses: Sequence[str]
    left_out: Mapping[str, str]
    shared: Mapping[str, int] = field(default_factory=dict)
    terms: LinesBySubject | None = None
    unserved: Mapping[str, str] = field(default_factory=dict)
    has_foreign_certificate: bool = False
    allows_plain: bool = False

    @classmethod
    def from_files(cls, files: LoadedFiles) -> ConfigSummary:
        """Return the summary of a server's ``files``: its license, options and certificates."""
        lines = (
            split_lines(hide_secrets(files.options.text, guesses=False)) if files.options else ()
        )
        reasons = dict(find_unserved_lines(files.license))
        return cls(
            pools={
                name: [LicenseLineSummary(e.seats, e.version, e.from_s, e.until_s) for e in pool]
                for name, pool in files.lines.items()
            },
            signers=signers_by_feature(files.license),
            rules=[
                " ".join(words) for words in map(str.split, lines) if words and words[0][0] != "#"
            ],
            certificates=files.certificates,
            access_keys=[digest.hex()[:16] for digest in files.access_keys],
            servers=",".join(
                format_server_name((e.host, e.port or 0)) for e in files.license.servers
            ),
            closed=files.locked_out_features,
            licenses=files.license_paths,
            left_out=files.sources.skipped_files,
            shared={
                name: sum(line.seats for line in pool) - count_seats(all_spans(pool))
                for name, pool in files.lines.items()
            },
            terms=group_line_fields(files.sources.merged_license),
            unserved={
                line.name: reasons[line.line]
                for line in reversed(files.license.features)
                if line.line in reasons and line.name not in files.lines and not line.superseded_by
            },
            has_foreign_certificate=files.has_certificate_name_mismatch,
            allows_plain=files.settings.allow_plain,
        )

    @classmethod
    def from_json(cls, members: Mapping[str, Any]) -> ConfigSummary:
        """Rebuild a summary from the JSON that ``dataclasses.asdict`` has made of it."""
        return cls(
            pools={
                name: list(map(LicenseLineSummary._make, pool))
                for name, pool in members["pools"].items()
            },
            signers=members["signers"],
            rules=members["rules"],
            certificates={
                use: CertificateSummary(*each) for use, each in members["certificates"].items()
            },
            access_keys=members["access_keys"],
            servers=members["servers"],
            closed=members["closed"],
            licenses=members["licenses"],
            left_out=members["left_out"],
            shared=members.get("shared", {}),
            terms=members.get("terms"),
            unserved=members.get("unserved", {}),
            has_foreign_certificate=members.get("has_foreign_certificate", False),
            allows_plain=members.get("allows_plain", False),
        )

    def valid_lines(self, feature: str, wall_s: float) -> list[LicenseLineSummary]:
        """Return the license lines of a feature that are valid at the time ``wall_s``."""
        return [
            each for each in self.pools.get(feature, ()) if each.from_s <= wall_s < each.until_s
        ]

    def seat_count(self, feature: str, wall_s: float) -> int:
        """Return how many seats of a feature are licensed at the time ``wall_s``."""
        return sum(line.seats for line in self.valid_lines(feature, wall_s)) - self.shared.get(
            feature, 0
        )

    def covers_version(self, held: FeatureCheckouts, wall_s: float) -> bool:
        """Return whether a line that is valid at ``wall_s`` licenses the version in ``held``."""
        wanted = version_key(held.version)
        return any(version_key(e.version) >= wanted for e in self.valid_lines(held.feature, wall_s))


class ConfigComparison(NamedTuple):
    """What a server's new license, options or certificates would do, in sentences to print.

    Attributes:
        changes: How the new files differ from the files in force.
        problems: How the new files would take seats from running programs, or lock clients out. If
            there are any problems, a reread refuses the files unless ``--force`` is given.
    """

    changes: list[str]
    problems: list[str]


def signers_by_feature(license_file: LicenseFile) -> dict[str, list[str]]:
    """Return for each feature the sorted public keys that have signed its lines.

    An empty string stands for unsigned lines.
    """
    signers: dict[str, list[str]] = {}
    for feature, key in sorted(set(find_signers(license_file))):
        signers.setdefault(feature, []).append(key)
    return signers


def summarize_checkouts(seats: Iterable[SeatRecord]) -> list[FeatureCheckouts]:
    """Count the checkouts of each feature and version.

    The caller passes in ``seats`` one record of the seat table for each checkout. A checkout that
    was returned is not counted, even if its seat still lingers.
    """
    counts = Counter[tuple[str, str]]()
    holders: dict[tuple[str, str], list[str]] = {}
    for seat in seats:
        grant = require_grant(seat)
        if not is_lingering(grant):
            key = get_feature(seat), grant.version
            counts[key] += 1
            if counts[key] <= MAX_NAMES_SHOWN:
                who = "@".join(str(grant.holder.get(part, "")) for part in ("user", "host"))
                holders.setdefault(key, []).append(escape_as_word(who))
    return [FeatureCheckouts(*key, count, holders[key]) for key, count in counts.items()]


def assume_all_in_use(served: ConfigSummary) -> list[FeatureCheckouts]:
    """Return a made-up checkout count (`FeatureCheckouts`) for every licensed feature and version.

    `compare_configs` reports a lost feature or version only if it is in use. Passing this list to `compare_configs`
    makes it report every such loss, as if everything were in use.
    """
    pools = served.pools.items()
    return list(
        dict.fromkeys(FeatureCheckouts(name, line.version) for name, pool in pools for line in pool)
    )


def compare_configs(
    old: ConfigSummary, new: ConfigSummary, held: Collection[FeatureCheckouts], wall_s: float
) -> ConfigComparison:
    """Return what changes, and who loses seats, if a server's ``new`` files replace the ``old``.

    ``held`` are the present checkouts of each feature and version.
    """
    problems = [
        *_problems_for_holders(old, new, held, wall_s),
        *_problems_for_all(old, new, wall_s),
    ]
    if problems:  # a refusal is shown without the remarks on the files, which have this cause
        problems += [
            f"The new line of {feature} is not served: {reason}."
            for feature, reason in new.unserved.items()
            if feature in old.pools
        ]
    problems += [
        f"The seats of {path} would be lost. {cause}"
        for path, cause in new.left_out.items()
        if path in old.licenses
    ]
    # The server's own certificate may replace one that was copied from another server.
    is_mended = old.has_foreign_certificate and not new.has_foreign_certificate
    for use, certificate in new.certificates.items():
        before = old.certificates.get(use)
        problems += _problems_of_certificate(use, before, certificate, wall_s, may_rename=is_mended)
    return ConfigComparison(list(_list_changes(old, new)), problems)


def list_reduced_features(old: ConfigSummary, new: ConfigSummary, wall_s: float) -> list[str]:
    """Return the features that have fewer valid seats in the ``new`` files than in the ``old``."""
    return [
        name for name in old.pools if new.seat_count(name, wall_s) < old.seat_count(name, wall_s)
    ]


def _list_changes(old: ConfigSummary, new: ConfigSummary) -> Iterator[str]:
    yield from _list_license_changes(old, new)
    if old.rules != new.rules:
        had, has = Counter(old.rules), Counter(new.rules)
        added, gone = (has - had).total(), (had - has).total()
        yield f"Options: {added} new line{'s' * (added != 1)}, {gone} gone."
    if closed := [feature for feature in new.closed if feature not in old.closed]:
        yield f"Options: nobody gets {abbreviate_names(closed)}."
    for use, certificate in new.certificates.items():
        yield from _describe_certificate(use, old.certificates.get(use), certificate)
    if new.access_keys and (known := {*old.access_keys}) != (given := {*new.access_keys}):
        yield f"Access keys: {len(given - known)} new, {len(known - given)} gone."
    elif old.access_keys and not new.access_keys:
        yield "Access keys: none, so everybody who reaches the server gets seats."


def _list_license_changes(old: ConfigSummary, new: ConfigSummary) -> Iterator[str]:
    told: dict[str, Collection[str]] = {}
    if old.servers != new.servers:
        yield f"SERVER lines: from {old.servers} to {new.servers}."
        # When a machine is replaced, the others move up, and keep their host IDs and keys.
        subjects = [f"SERVER {number}" for number in (1, 2, 3)]
        known = {_machine(old, subject) for subject in subjects}
        for subject in subjects:
            is_known = _machine(new, subject) in known
            told[subject] = ("host", "port", "hostid", "key") if is_known else ("host", "port")
    for feature in {**old.pools, **new.pools}:
        before, after = (_describe(each, feature) for each in (old, new))
        if before != after:
            yield f"{feature}: from {before} to {after}."
            told[feature] = SEAT_AND_DATE_FIELDS
        if feature in old.pools and feature in new.pools:
            keys = [key[:16] or "nobody" for key in new.signers[feature]]
            if old.signers[feature] != new.signers[feature]:
                yield f"{feature}: now signed by {' and '.join(keys)}."
    if old.terms is not None and new.terms is not None and old.terms != new.terms:
        for subject in {**old.terms, **new.terms}:
            yield from describe_line_changes(subject, old.terms, new.terms, told.get(subject, ()))


def _machine(served: ConfigSummary, subject: str) -> tuple[str | None, ...]:
    """Return the host ID and public key of the SERVER line ``subject``, such as "SERVER 2"."""
    lines = (served.terms or {}).get(subject, ())
    return tuple(line.get(term) for line in lines for term in ("hostid", "key"))


def _describe_certificate(
    use: str, old: CertificateSummary | None, new: CertificateSummary
) -> Iterator[str]:
    """Yield sentences that tell the administrator how the certificate ``new`` differs from ``old``.

    ``use`` is ``TLS`` for the certificate that clients see, or ``etcd``. For ``TLS``, the sentences
    also point out a changed issuer, and host names that the certificate no longer covers.
    """
    if old is None or old.digest != new.digest:
        yield f"The {use} certificate is new, and lasts until {format_expiry_date(new.until_s)}."
    if old is None or use != "TLS":
        return
    # Another issuer or a dropped name is no reason to refuse the certificate: the server cannot
    # know which issuers its clients trust, or which names they use.
    if new.issuer != old.issuer:
        yield "It has another issuer: clients whose CAFILE or system lacks that cannot connect."
    if lost := [name for name in old.names if not new.matches_host(name)]:
        yield f"It is no longer for {abbreviate_names(lost)}: clients that use such a name cannot connect."


def _describe(served: ConfigSummary, feature: str) -> str:
    counts = Counter[str]()
    for line in served.pools.get(feature, ()):
        start = f"from {format_expiry_date(line.from_s + 1)}, " if line.from_s > 0 else ""
        end = format_expiry_date(line.until_s)
        counts[f"{line.version}, {start}{'until ' * end[0].isdigit()}{end}"] += line.seats
    parts = [f"{n} seat{'s' * (n != 1)} (version {terms})" for terms, n in sorted(counts.items())]
    if shared := served.shared.get(feature):
        return f"{counts.total() - shared} at a time, out of {' and '.join(parts)}"
    return " and ".join(parts) or "no seats"


def _problems_for_holders(
    old: ConfigSummary, new: ConfigSummary, held: Collection[FeatureCheckouts], wall_s: float
) -> Iterator[str]:
    """Yield a sentence for each held feature and version whose holders would lose their seats.

    They do if the new files lack the feature or the version, or are signed with another publisher's
    key.
    """
    for each in held:
        feature = each.feature
        if feature not in old.pools:
            continue
        if feature not in new.pools:
            cause = "the new files do not license it"
        elif old.covers_version(each, wall_s) and not new.covers_version(each, wall_s):
            cause = f"the new files have no valid line for version {each.version}"
        elif _needs_other_key(old, new, feature):
            cause = "it is not signed with the same key, which applications may check"
        else:
            continue
        more = each.checkouts - len(each.holders)
        names = ", ".join(dict.fromkeys(each.holders)) + (f" and {more} more" if more else "")
        yield f"{names or 'Programs'} would lose {feature}: {cause}."


def _needs_other_key(old: ConfigSummary, new: ConfigSummary, feature: str) -> bool:
    """Whether a feature's ``new`` lines are signed with a publisher's key that ``old`` did not use.

    Running programs that check signatures may not know that key, and would lose their seats. If one
    of the ``old`` lines was unsigned, no such program can have a seat now, and the result is False.
    """
    return all(old.signers[feature]) and not {*new.signers[feature]} <= {*old.signers[feature]}


def _problems_for_all(old: ConfigSummary, new: ConfigSummary, wall_s: float) -> Iterator[str]:
    """Yield a sentence for each change after which nobody would get a seat of a feature."""
    working = [feature for feature in old.pools if old.valid_lines(feature, wall_s)]
    kept = [feature for feature in working if feature in new.pools]
    if ended := [feature for feature in kept if not new.valid_lines(feature, wall_s)]:
        yield f"Nobody would get {abbreviate_names(ended)}: the new license has ended, or has not started."
    elif working and not any(new.valid_lines(feature, wall_s) for feature in new.pools):
        yield "Nobody would get a seat: the new files have no valid line that is served."
    usable = [feature for feature in new.pools if new.valid_lines(feature, wall_s)]
    if usable and {*usable} <= {*new.closed} and not {*working} <= {*old.closed}:
        yield f"Nobody would get a seat. {new.closed[usable[0]]}"
    if unsigned := [f for f in kept if all(old.signers[f]) and not all(new.signers[f])]:
        yield (
            f"{abbreviate_names(unsigned)} would lose the publisher's signature, so applications that check"
            " it would get no seat. Is the file complete?"
        )


def _problems_of_certificate(
    use: str,
    old: CertificateSummary | None,
    new: CertificateSummary,
    wall_s: float,
    *,
    may_rename: bool,
) -> Iterator[str]:
    """Yield the reason why no connection would succeed with the certificate ``new``, if any.

    For example, it has expired, or it has no host name in common with the ``old`` certificate. If
    ``may_rename`` is true, the host names are not compared. ``use`` is ``TLS`` for the certificate
    that clients see, or ``etcd``.
    """
    if old is None or old.digest == new.digest:
        return
    what = f"No connection would succeed: the new {use} certificate"
    if wall_s >= new.until_s:
        yield f"{what} expired on {format_expiry_date(new.until_s)}."
    elif wall_s < new.from_s and wall_s < old.until_s:
        yield f"{what} is not valid before {format_expiry_date(new.from_s + 1)}."
    elif use == "TLS" and old.names and not (may_rename or new.shares_name(old)):
        yield f"{what} is for {abbreviate_names(new.names) or 'no name'}, not for {abbreviate_names(old.names)}."
    elif (side := "servers" if use == "TLS" else "clients") in {*old.sides} - {*new.sides}:
        yield f"{what} is not for {side}, as its extended key usage says."
    elif old.has_intermediate and not new.has_intermediate and new.issuer == old.issuer:
        yield f"{what} lacks the certificate of its issuer. Use the full chain, as before."
