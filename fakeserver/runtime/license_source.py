"""Loads a node's license file (T12) and options file (G7).

Both are read at startup, and the options file is read again by ``reload_options``.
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
from palserver.model.license_lines import PoolLicenseLine, format_expiry_date
from palserver.model.problems import to_utc_datetime
from palserver.model.roles import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedLicense:
    """A node's configuration, including the pools from its license.

    ``facts`` is written to the journal, and ``daemon`` is the vendor name in the debug log.
    """

    config: FakeNodeConfig
    facts: Mapping[str, object] = field(default_factory=dict)
    daemon: str = DEFAULT_VENDOR
    file: LicenseFile | None = None


def read_license(settings: NodeSettings) -> LoadedLicense:
    """Read and validate the node's license file, and build its configuration. Blocks.

    Raises LicenseFileError if the file is for another machine or was modified (T12). The message
    gives the file, line, field number and reason.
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
    # Import lazily, because nodes without a license file do not need these.
    from fakeserver.model.license_files import (
        list_unenforced_settings,
        sorted_server_addresses,
        validate_triad_license,
    )
    from palclient.licenses import enforcement
    from palclient.licenses.active_lines import find_mixed_lines
    from palclient.licenses.file.reader import read_license_file
    from palserver.licensing.checks import license_check
    from palserver.licensing.rules import pool_lines

    license_file = read_license_file(settings.license_file)
    rejection = validate_triad_license(license_file) or license_check.check_license_file(
        license_file, settings.hostids
    )
    if rejection is not None:
        raise LicenseFileError(str(rejection), path=rejection.path, line=rejection.line)
    mixed = find_mixed_lines(license_file, to_utc_datetime(config.wall_epoch_s).date())
    unmixed = tuple(line for line in license_file.features if line not in mixed)
    served = replace(license_file, features=unmixed)
    not_served = [*enforcement.find_unserved_lines(served, strict=False)]
    not_served += sorted((line.line, "its feature has floating seats") for line in mixed)
    facts = {
        "file": license_file.path,
        "problems": [str(problem) for problem in license_file.problems],
        "not_served": [f"line {line}: {reason}" for line, reason in not_served],
        "not_enforced": list_unenforced_settings(license_file, None),
    }
    lines = pool_lines.build_pool_lines(served, strict=False)
    signed_text = settings.credentials.license_text
    if signed_text and signed_text != license_file.text:
        # Clients reject unsigned license terms, so hide those edited since the test publisher
        # signed.
        lines = {
            name: tuple(
                replace(line, shows_terms=format_test_license_line(name, line) in signed_text)
                for line in pool
            )
            for name, pool in lines.items()
        }
    features = {feature: sum(line.seats for line in pool) for feature, pool in lines.items()}
    server_lines = repr(
        (
            sorted_server_addresses(license_file),
            license_file.primary_is_master,
            license_file.heartbeat_interval_s,
        )
    )
    daemon = license_file.vendors[0].name if license_file.vendors else DEFAULT_VENDOR
    config = replace(config, features=features, lines=lines, server_lines=server_lines)
    return LoadedLicense(config=config, facts=facts, daemon=daemon, file=license_file)


def format_test_license_line(name: str, line: PoolLicenseLine) -> str:
    """Return the license line that the test publisher signs for ``line`` with ``signed=True``."""
    from palclient.licenses.file.feature_lines import format_date

    iso_date = format_expiry_date(line.until_s)
    expiry = iso_date if iso_date == "permanent" else format_date(date.fromisoformat(iso_date))
    return (
        f'INCREMENT {name} {DEFAULT_VENDOR} 999.0 {expiry} 1 VENDOR_STRING="{line.vendor_string}"'
    )


def read_options(path: str | None) -> OptionsFile | None:
    """Read the options file, if one is configured. Raises LicenseFileError."""
    if path is None:
        return None
    return read_options_file(path)
