"""The first and last use of a license, which are stored in one file per name."""

import pytest

from palclient.client.sources.local.usage_record import LicenseUsageRecord

pytestmark = pytest.mark.usefixtures("dialog_environ")


def test_use_updates_every_copy_with_earliest_and_latest_known_time():
    """A license's usage times are stored in one file per name, and all files must converge."""
    LicenseUsageRecord("old").record_use(100.0)
    LicenseUsageRecord("new").record_use(300.0)
    record = LicenseUsageRecord("old", "new", "missing")

    record.record_use(200.0)

    # Each of the three files has (first use, last use).
    assert list(record.read().values()) == [(100.0, 300.0)] * 3
