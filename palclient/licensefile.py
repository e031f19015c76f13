"""License file types and functions, re-exported for backward compatibility."""

from palclient.licenses.file.feature_lines import Component, FeatureLine, PackageLine
from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.server_lines import ServerLine, VendorLine
from palclient.text.diagnostics import Problem

__all__ = [
    "Component",
    "FeatureLine",
    "LicenseFile",
    "PackageLine",
    "Problem",
    "ServerLine",
    "VendorLine",
    "is_hostid_of",
    "read_license_file",
]
