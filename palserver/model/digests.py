"""What the three servers of a triad must have in common, as short digests that they can compare.

Servers of different releases compare them during an upgrade, so the digest of the same files must
never change.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import sha256
from operator import attrgetter

from palclient.licenses.options.reader import OptionsFile
from palserver.model.license_lines import PoolLine
from palserver.model.node_config import NodeConfig

DIGEST_DIGITS = 12

_RULE = attrgetter("keyword", "feature", "qualifier", "type", "name", "count", "linger_s")

CONFIG_PARTS = {
    "servers": "other SERVER lines",
    "licenses": "other licenses",
    "options": "another options file",
}
"""The parts that are compared, and how the log describes a difference in each."""


def digest_configuration(
    config: NodeConfig,
    options: OptionsFile | None,
    pools: Mapping[str, Sequence[PoolLine]] | None = None,
) -> str:
    """Return a digest for each of ``CONFIG_PARTS``, separated by blanks.

    Comments, blank lines and the paths of the files do not count. ``pools`` are compared in the
    place of the lines of ``config``.
    """
    features = config.features
    if pools is None:
        pools = config.lines
    else:
        features = {name: sum(line.seats for line in lines) for name, lines in pools.items()}
    licenses = (
        sorted(features.items()),
        sorted(
            (name, line.version, line.seats, line.from_s, line.until_s, *_terms(line))
            for name, lines in pools.items()
            for line in lines
        ),
    )
    parts = (config.compared_settings, licenses, tuple(_effective(options)) if options else ())
    return " ".join(
        [sha256(repr(part).encode("utf-8")).hexdigest()[:DIGEST_DIGITS] for part in parts]
    )


def _terms(line: PoolLine) -> tuple[str, ...]:
    """Further terms of a line. Without any, the digest equals that of earlier releases."""
    terms = line.shared_by is not None, line.shared_by, line.suite, line.vendor_string
    return (repr(terms),) if any(terms) else ()


def _effective(options: OptionsFile) -> Iterator[object]:
    """The lines of an options file, without their numbers."""
    yield options.ignores_group_case
    for group in options.groups:
        yield group.kind, group.name, group.members
    for rule in options.rules:
        # The same tuple as in earlier releases, which had a 0 for the line.
        yield (*_RULE(rule), 0)
    for other in options.others:
        yield other.keyword, other.arguments


def differing_parts(digests: str, others: str) -> tuple[str, ...]:
    """Return the parts in which two servers differ; none while either is unknown.

    >>> differing_parts("1 2 3", "1 9 8"), differing_parts("1 2 3", "")
    (('licenses', 'options'), ())
    """
    pairs = zip(CONFIG_PARTS, digests.split(), others.split(), strict=False)
    return tuple([part for part, here, there in pairs if here != there])


def with_access_keys(digests: str, keys: Iterable[bytes]) -> str:
    """Append a digest of the access keys, if there are any. Servers of 0.2.0 pass over it.

    It is for the other servers alone: a client could try guessed keys against it.
    """
    joined = b"".join(sorted(keys))
    return f"{digests} {sha256(joined).hexdigest()[:DIGEST_DIGITS]}" if joined else digests


def access_keys_differ(digests: str, others: str) -> bool:
    """Return whether two servers differ in their access keys, or in whether they need any."""
    return bool(digests and others) and digests.split()[3:] != others.split()[3:]


def digests_by_part(digests: str) -> dict[str, str]:
    """Return the digests for the protocol's status reply."""
    return dict(zip(CONFIG_PARTS, digests.split(), strict=True))
