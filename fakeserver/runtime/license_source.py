"""Read the license file (T12) and the options file (G7) of a node.

A node reads both when it starts, and the options file again on ``reload_options``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import date

from fakeserver.model.config import DEFAULT_VENDOR, NodeSettings
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.runtime.clock import wall_epoch_s
from palclient.errors import LicenseFileError
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.options.reader import OptionsFile, read_options_file
from palserver.model.addresses import format_server_name
from palserver.model.license_lines import PoolLine, format_expiry_date
from palserver.model.roles import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedLicense:
    """The configuration of a node, with the pools of its license.

    ``facts`` are for the journal, and ``daemon`` is the vendor daemon that the debug log names.
    """

    config: FakeNodeConfig
    facts: Mapping[str, object] = field(default_factory=dict)
    daemon: str = DEFAULT_VENDOR
    file: LicenseFile | None = None


def read_license(settings: NodeSettings) -> LoadedLicense:
    """Read the license of a node. Blocks.

    Raises LicenseFileError if the file is not for this node, or was altered (T12). The message
    names the file, the line, the number of the field and the reason.
    """
    config = FakeNodeConfig(
        role=Role(settings.role),
        triad=tuple(map(format_server_name, settings.triad)),
        cluster=settings.cluster,
        features=settings.features,
        heartbeat_s=settings.heartbeat_s,
        heartbeat_interval_s=settings.interval_s,
        ttl_s=settings.ttl_s,
        primary_is_master=settings.primary_is_master,
        wall_epoch_s=wall_epoch_s(),
        software=settings.software,
        grants=settings.grants,
    )
    if settings.license_file is None:
        return LoadedLicense(config=config)
    # Loaded only by nodes with a license file.
    from fakeserver.model.license_files import (
        list_unenforced_settings,
        sorted_server_addresses,
        validate_triad_license,
    )
    from palclient.licenses import enforcement
    from palclient.licenses.file.reader import read_license_file
    from palserver.licensing.checks import license_check
    from palserver.licensing.rules import pool_lines

    read = read_license_file(settings.license_file)
    refused = validate_triad_license(read) or license_check.check_license_file(
        read, settings.hostids
    )
    if refused is not None:
        raise LicenseFileError(str(refused), path=refused.path, line=refused.line)
    not_served = enforcement.find_unserved_lines(read, strict=False)
    facts = {
        "file": read.path,
        "problems": [str(problem) for problem in read.problems],
        "not_served": [f"line {line}: {reason}" for line, reason in not_served],
        "not_enforced": list_unenforced_settings(read, None),
    }
    lines = pool_lines.build_pool_lines(read, strict=False)
    signed = settings.credentials.license_text
    if signed and signed != read.text:
        # Clients refuse terms that the test publisher has not signed, as after an edit of the file.
        lines = {
            name: tuple(
                replace(line, shows_terms=format_test_license_line(name, line) in signed)
                for line in pool
            )
            for name, pool in lines.items()
        }
    features = {feature: sum(line.seats for line in each) for feature, each in lines.items()}
    server_lines = repr(
        (sorted_server_addresses(read), read.primary_is_master, read.heartbeat_interval_s)
    )
    daemon = read.vendors[0].name if read.vendors else DEFAULT_VENDOR
    config = replace(config, features=features, lines=lines, server_lines=server_lines)
    return LoadedLicense(config=config, facts=facts, daemon=daemon, file=read)


def format_test_license_line(name: str, line: PoolLine) -> str:
    """Return the license line with which the test publisher (``signed=True``) signs these terms."""
    from palclient.licenses.file.feature_lines import format_date

    day = format_expiry_date(line.until_s)
    expiry = day if day == "permanent" else format_date(date.fromisoformat(day))
    return (
        f'INCREMENT {name} {DEFAULT_VENDOR} 999.0 {expiry} 1 VENDOR_STRING="{line.vendor_string}"'
    )


def read_options(path: str | None) -> OptionsFile | None:
    """Return the options file at this path, or None for None. Raises LicenseFileError."""
    if path is None:
        return None
    return read_options_file(path)
