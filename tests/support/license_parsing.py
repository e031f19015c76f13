"""Shortcuts for the tests of the license file parser."""

from __future__ import annotations

from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file

HEADER = """SERVER lic1 0A0027000001 27000 PRIMARY_IS_MASTER HEARTBEAT_INTERVAL=10
SERVER lic2 0A0027000002 27000
SERVER lic3 0A0027000003 27000
VENDOR palisade
"""
SIGN = "SIGN=123456789012"


def parse_license(text: str) -> LicenseFile:
    return read_license_file(text.encode())


def list_diagnostics(text: str) -> list[str]:
    """Parse a license, and return its problems as "line:column severity: message"."""
    return [
        f"{problem.line}:{problem.column} {problem.severity}: {problem.message}"
        for problem in parse_license(text).problems
    ]


def parse_with_feature(terms: str) -> LicenseFile:
    """Parse a triad license with one feature, A, and ``terms`` such as "8.0 permanent 5"."""
    return parse_license(f"{HEADER}FEATURE A palisade {terms}\n")
