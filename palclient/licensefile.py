"""The names of license files, where release 87c3004 had them."""

from palclient.formats.diagnostics import Problem
from palclient.formats.license.feature_lines import Component, FeatureLine, PackageLine
from palclient.formats.license.hostid import is_hostid_of
from palclient.formats.license.model import LicenseFile
from palclient.formats.license.reader import read_license_file
from palclient.formats.license.server_lines import ServerLine, VendorLine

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
