"""Describing changes to the fields of license lines."""

from dataclasses import dataclass

from palclient import FeatureLine, LicenseFile
from palserver.config.changes.license_diff import describe_line_changes, group_line_fields


def test_license_diff_includes_fields_added_to_feature_line():
    """A field that a future release adds must be compared without changes to the diff code."""

    @dataclass(frozen=True, kw_only=True)
    class ExtendedFeatureLine(FeatureLine):
        region: str

    fields = {"kind": "FEATURE", "name": "F", "vendor": "v", "version": "1", "expiry": None}
    old, new = (
        group_line_fields(
            LicenseFile(features=(ExtendedFeatureLine(**fields, count=1, region=region),))
        )
        for region in ("EU", "US")
    )
    assert list(describe_line_changes("F", old, new, ())) == [
        "F: the new line has region US, not EU."
    ]
