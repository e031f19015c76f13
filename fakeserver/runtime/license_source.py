"""Read the license file (T12) and the options file (G7) of a node.

A node reads both when it starts, and the options file again on ``reload_options``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from fakeserver.model.config import DEFAULT_VENDOR, Settings
from fakeserver.model.license_lines import LicensedLine
from palclient.errors import LicenseFileError

if TYPE_CHECKING:
    from palclient.formats.options_file import OptionsFile


@dataclass(frozen=True, slots=True, kw_only=True)
class LicenseSource:
    """The seats of each pool that a node may grant, and the license lines that define them.

    ``facts`` are for the journal, and ``daemon`` is the vendor daemon that the debug log names.
    """

    features: Mapping[str, int]
    lines: Mapping[str, tuple[LicensedLine, ...]] = field(default_factory=dict)
    facts: Mapping[str, object] = field(default_factory=dict)
    server_lines: str = ""
    daemon: str = DEFAULT_VENDOR


def read_license(settings: Settings) -> LicenseSource:
    """Read the license of a node. Blocks.

    Raises LicenseFileError if the file is not for this node, or was altered (T12). The message
    names the file, the line, the number of the field and the reason.
    """
    if settings.license_file is None:
        return LicenseSource(features=settings.features)
    # Loaded only by nodes with a license file.
    from fakeserver.licensing import license_file
    from palclient.formats.license.reader import read_license_file

    read = read_license_file(settings.license_file)
    refused = license_file.no_triad(read) or license_file.objection(read, settings.hostids)
    if refused is not None:
        raise LicenseFileError(str(refused), path=refused.path, line=refused.line)
    not_served = license_file.not_served(read)
    facts = {
        "file": read.path,
        "problems": [str(problem) for problem in read.problems],
        "not_served": [f"line {line}: {reason}" for line, reason in not_served],
    }
    lines = license_file.licensed_lines(read)
    features = {feature: sum(line.seats for line in each) for feature, each in lines.items()}
    server_lines = repr(
        (license_file.places(read), read.primary_is_master, read.heartbeat_interval_s)
    )
    daemon = read.vendors[0].name if read.vendors else DEFAULT_VENDOR
    return LicenseSource(
        features=features, lines=lines, facts=facts, daemon=daemon, server_lines=server_lines
    )


def read_options(path: str | None) -> OptionsFile | None:
    """Return the options file at this path, or None for None. Raises LicenseFileError."""
    if path is None:
        return None
    # Loaded only by nodes with an options file.
    from palclient.formats.options_file import read_options_file

    return read_options_file(path)
