"""A format's version can only change with a migration, or stored data would be ignored."""

from pkgutil import resolve_name

import pytest

FORMATS_AT_VERSION_1 = [
    "palserver.config.changes.config_history.FORMAT_VERSION",
    "palserver.config.etcd_mode.FORMAT_VERSION",
    "palserver.config.files.license_paths.FORMAT_VERSION",
    "palserver.config.files.options_tracker.FORMAT_VERSION",
    "palserver.config.split_brain.server_history.FORMAT_VERSION",
    "palserver.events.file.SCHEMA_VERSION",
    "palserver.node.monitors.reread_warnings.FORMAT_VERSION",
    "palserver.state_dir.clock_file.FORMAT_VERSION",
    "palserver.state_dir.password.FORMAT_VERSION",
    "palserver.store.seat_file.SCHEMA_VERSION",
    "palserver.triad.monitoring.clock_exchange.FORMAT_VERSION",
    "palserver.triad.prefix.FORMAT_VERSION",
    "palserver.triad.replication.lineage.SCHEMA_VERSION",
]


@pytest.mark.parametrize("constant", FORMATS_AT_VERSION_1)
def test_stored_format_keeps_its_released_version(constant):
    assert resolve_name(constant) == 1


def test_history_has_version_that_its_migration_produces():
    """``history/test_upgrade.py`` tests the migration from version 1."""
    assert resolve_name("palserver.history.file.SCHEMA_VERSION") == 2
