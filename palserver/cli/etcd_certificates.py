"""``palserver etcd-certificates``."""

from __future__ import annotations

import argparse

from palclient.errors import ConfigError
from palserver.cli.arguments import add_license_argument, parse_path
from palserver.triad.etcd.member_config import build_members

SUMMARY = "generate etcd certificates for the three servers in a license"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_license_argument(parser)
    add = parser.add_argument
    add("folder", metavar="DIR", type=parse_path, help="output directory; existing files are kept")


def execute(arguments: argparse.Namespace) -> None:
    """Write an authority, and a certificate with its key for each host."""
    from palserver.config.files.license_sources import read_unvalidated_license
    from palserver.triad.etcd.certificates import write_missing_certificates

    read = read_unvalidated_license(arguments.license)
    members = build_members([each.host for each in read.servers])
    try:
        for written in write_missing_certificates(arguments.folder, members):
            print(f"Wrote {written}")
    except (OSError, ValueError, TypeError) as error:
        raise ConfigError(
            f"Cannot make certificates in {arguments.folder}: {error}.",
            advice="Name a new folder, or the one with etcd-ca.pem and etcd-ca.key.",
        ) from error
    print("Put etcd-ca.pem and each machine's own file beside its license. Keep etcd-ca.key safe.")
