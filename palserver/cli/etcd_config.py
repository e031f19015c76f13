"""``palserver etcd-config``."""

from __future__ import annotations

import argparse
import asyncio
import shlex
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.server_host import get_local_hostids
from palserver.cli.arguments import add_license_argument, parse_path
from palserver.config.host.machine import find_local_server_line
from palserver.model.roles import ROLES
from palserver.triad.etcd.member_config import (
    CA_FILE,
    DEFAULT_PORT,
    EtcdMember,
    build_member_config,
    build_members,
    election_timeout_ms,
    format_yaml,
)

ETCD_TIMEOUT_S = 5.0

_print_stderr = partial(print, file=sys.stderr)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags of ``palserver etcd-config``."""
    add = parser.add_argument
    add_license_argument(parser)
    add("--node", choices=ROLES, help="which SERVER line to use (default: this machine's)")
    for flag, help_text in {
        "--etcd-ca": "CA certificate for the cluster (default: etcd-ca.pem next to the license)",
        "--etcd-cert": "this machine's certificate (default: HOST-etcd.pem next to the license)",
        "--etcd-key": "the certificate's private key, if stored separately",
    }.items():
        add(flag, metavar="FILE", type=parse_path, help=help_text)
    add(
        "--data-dir",
        metavar="DIR",
        type=parse_path,
        help="etcd data directory (default: /var/lib/etcd/HOST)",
    )
    add(
        "--port",
        type=port,
        default=DEFAULT_PORT,
        help=f"etcd client port; peers use the next port (default {DEFAULT_PORT})",
    )
    add(
        "--join",
        action="store_true",
        help="also add this machine to the running cluster, replacing a lost member",
    )


def port(text: str) -> int:
    """Parse etcd's base port, leaving room for three members with two ports each."""
    if not 0 < int(text) <= 65_530:
        raise ValueError(text)
    return int(text)


def execute(arguments: argparse.Namespace) -> None:
    """Print the local etcd member's configuration to stdout, and the next steps to stderr."""
    from palserver.config.files.license_sources import read_unvalidated_license
    from palserver.triad.configuration import etcd_lease_ttl_s, find_certificate_dir

    license_file = read_unvalidated_license(arguments.license)
    cert_dir = find_certificate_dir(license_file)
    members = build_members([server.host for server in license_file.servers], arguments.port)
    role_name = arguments.node
    if not role_name:  # Find this machine among the license's servers by its hardware ID.
        role, _ = find_local_server_line(license_file, get_local_hostids(license_file), None)
        role_name = role.value
    local = members[ROLES.index(role_name)]
    ca = arguments.etcd_ca or cert_dir / CA_FILE
    cert = arguments.etcd_cert or cert_dir / local.certificate_file
    key = arguments.etcd_key or cert
    data_dir = arguments.data_dir or Path("/var/lib/etcd", local.name)
    if arguments.join:
        asyncio.run(_join_cluster(local, members, data_dir, (ca, cert, key)))
    timeout_ms = election_timeout_ms(etcd_lease_ttl_s(license_file))
    paths = {"data_dir": data_dir, "ca": ca, "cert": cert, "key": key}
    config = build_member_config(
        local, members, **paths, join=arguments.join, timeout_ms=timeout_ms
    )
    print("# For etcd 3.4 or later: etcd --config-file FILE")
    print(f"# Tuned for round trips of up to {timeout_ms // 10} ms between the machines.")
    print("# On slower links, raise HEARTBEAT_INTERVAL in the license and regenerate this file.")
    print(*format_yaml(config), sep="\n")
    _print_next_steps(arguments, members, ca, cert, key)


def _print_next_steps(
    arguments: argparse.Namespace, members: Sequence[EtcdMember], ca: Path, cert: Path, key: Path
) -> None:
    """Report missing certificates, and print the command that starts palserver with this etcd."""
    for missing in [path for path in dict.fromkeys([ca, cert, key]) if not path.exists()]:
        _print_stderr(f"{missing} is missing; see `palserver etcd-certificates --help`.")
    flags = [arg for path in arguments.license for arg in ("--license", path)]
    flags += ["--etcd", ",".join(member.url() for member in members)]
    if arguments.etcd_ca or arguments.etcd_cert or arguments.etcd_key:
        flags += ["--etcd-ca", ca, "--etcd-cert", cert, "--etcd-key", key]
    if arguments.node:
        flags += ["--node", arguments.node]
    _print_stderr(f"Once etcd is running: palserver run {shlex.join(map(str, flags))}")


async def _join_cluster(
    local: EtcdMember,
    members: Sequence[EtcdMember],
    data_dir: Path,
    certificates: tuple[Path, Path, Path],
) -> None:
    """Register this machine with the running etcd cluster, in place of a lost member."""
    from palserver.triad.configuration import load_client_tls
    from palserver.triad.etcd.client import EtcdClient
    from palserver.triad.etcd.versions import query_peers
    from palserver.triad.managed_etcd.membership import replace_lost_member

    # A member that still has its data is only stopped, and must not remove itself.
    try:
        if (data_dir / "member").exists():
            raise ConfigError(
                f"{data_dir} already contains an etcd member's data.",
                advice="To start that member, omit --join. To replace it, delete this directory.",
            )
    except OSError as error:
        advice = "Run this command as root or as the etcd user."
        raise ConfigError(f"Cannot read {data_dir}: {error.strerror}.", advice=advice) from error
    peers = [member for member in members if member != local]
    tls = load_client_tls(*certificates)
    for name, versions in sorted((await query_peers(peers, tls)).items()):
        _print_stderr(
            f"{name} runs etcd {versions.member}. The new member needs the same minor version."
        )
    etcd = EtcdClient([member.url() for member in peers], "", timeout_s=ETCD_TIMEOUT_S, tls=tls)
    try:
        await replace_lost_member(etcd, local, members, _print_stderr)
    finally:
        await etcd.close()
