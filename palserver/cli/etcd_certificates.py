"""``palserver etcd-certificates``."""

from __future__ import annotations

import argparse
import sys

from palclient.errors import ConfigError
from palclient.platforms.files import describe_exposed_key
from palserver.cli.arguments import add_license_argument, parse_path
from palserver.triad.etcd.member_config import CA_FILE, build_members


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    add_license_argument(parser)
    add = parser.add_argument
    add("folder", metavar="DIR", type=parse_path, help="output directory; existing files are kept")


def execute(arguments: argparse.Namespace) -> None:
    """Generate a CA and a certificate and key for each server, so that etcd can use mutual TLS."""
    from palserver.config.files.license_sources import read_unvalidated_license
    from palserver.triad.etcd.certificates import write_missing_certificates

    license_file = read_unvalidated_license(arguments.license)
    members = build_members([server.host for server in license_file.servers])
    try:
        for path in write_missing_certificates(arguments.folder, members):
            print(f"Wrote {path}")
            if path.name != CA_FILE and (warning := describe_exposed_key(path)):
                print(f"Warning: {warning}", file=sys.stderr)
    except (OSError, ValueError, TypeError) as error:
        raise ConfigError(
            f"Cannot create certificates in {arguments.folder}: {error}.",
            advice="Specify a new directory, or the one containing etcd-ca.pem and etcd-ca.key.",
        ) from error
    print(
        "On each server, copy etcd-ca.pem and that server's certificate into the license directory."
        " Keep etcd-ca.key in a safe place."
    )
