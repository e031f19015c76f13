"""``palserver etcd-config``."""

from __future__ import annotations

import argparse
import shlex
import sys
from pathlib import Path

from palclient.formats.license.reader import read_license_file
from palserver.cli.arguments import path
from palserver.model.roles import ROLES
from palserver.site.machine import own_hostids, own_line
from palserver.triad.member_config import DEFAULT_PORT, as_yaml, configuration_of, members_of

SUMMARY = "print the configuration file of this machine's etcd member"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    add = parser.add_argument
    add("--license", metavar="FILE", type=path, required=True, help="the license file")
    add("--node", choices=ROLES, help="the SERVER line (default: that of this machine)")
    for flag, meaning in {
        "--etcd-ca": "the authority of all three (default: ca.pem beside the license)",
        "--etcd-cert": "this machine's certificate (default: HOST.pem beside the license)",
        "--etcd-key": "its private key, if that is in another file",
    }.items():
        add(flag, metavar="FILE", type=path, help=meaning)
    add("--data-dir", metavar="DIR", type=path, help="default: /var/lib/etcd/HOST")
    add(
        "--port",
        type=port,
        default=DEFAULT_PORT,
        help=f"for the license servers; the next one is for etcd itself (default {DEFAULT_PORT})",
    )
    add("--join", action="store_true", help="this machine replaces one of a running cluster")


def port(text: str) -> int:
    """Read a port that leaves room for five more."""
    if not 0 < int(text) <= 65_530:
        raise ValueError(text)
    return int(text)


def execute(arguments: argparse.Namespace) -> None:
    """Print the file, and on standard error what is left to do."""
    read, folder = read_license_file(arguments.license), arguments.license.parent
    members = members_of([each.host for each in read.servers], arguments.port)
    own = members[ROLES.index(arguments.node or own_line(read, own_hostids(read), None)[0].value)]
    ca = arguments.etcd_ca or folder / "ca.pem"
    cert = arguments.etcd_cert or folder / f"{own.name}.pem"
    key = arguments.etcd_key or cert
    data_dir = arguments.data_dir or Path("/var/lib/etcd", own.name)
    configuration = configuration_of(
        own, members, data_dir=data_dir, ca=ca, cert=cert, key=key, joins=arguments.join
    )
    print("# For etcd 3.4 or later: etcd --config-file FILE", *as_yaml(configuration), sep="\n")
    for missing in [each for each in dict.fromkeys([ca, cert, key]) if not each.exists()]:
        print(f"{missing} is missing; see `palserver etcd-certificates --help`.", file=sys.stderr)
    run = ["--license", arguments.license, "--etcd", ",".join(each.url() for each in members)]
    run += ["--etcd-ca", ca, "--etcd-cert", cert, *(["--etcd-key", key] if key != cert else [])]
    run += ["--node", arguments.node] if arguments.node else []
    print(f"When etcd runs: palserver run {shlex.join(map(str, run))}", file=sys.stderr)
