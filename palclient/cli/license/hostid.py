"""``palclient license hostid``: print the host IDs of this machine.

Linux lists USB adapters last, and virtual interfaces only if there is no physical adapter, as in a
container. Windows and macOS list physical adapters first, including USB ones.
"""

from __future__ import annotations

import argparse
from typing import Any

from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import print_json, print_message, print_result
from palclient.licenses.computer import computer_id, explain_weak_id
from palclient.licenses.machine import machine_ids


def add_subcommand(subparsers: Any) -> None:
    """Register the ``license hostid`` subcommand and its arguments."""
    parser = subparsers.add_parser("hostid", help="print this machine's host IDs")
    parser.add_argument(
        "--computer",
        action="store_true",
        help="print the computer ID for node-locked licenses, which is unaffected by docks, Wi-Fi "
        "and VPNs",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Print this machine's host IDs. Exit with 1 if it has none."""
    if options.computer:
        return _print_computer_id(options)
    host_ids = machine_ids()
    if options.json:
        print_json(
            {
                "hostids": [
                    {
                        "hostid": host_id.hostid,
                        "interface": host_id.interface,
                        "lasting": host_id.is_stable,
                    }
                    for host_id in host_ids
                ]
            }
        )
    else:
        for host_id in host_ids:
            print_result(host_id.hostid)
    if not host_ids:
        print_message(
            "This machine has no Ethernet address. Ask the publisher for a license with another"
            " kind of host ID, such as HOSTNAME= or INTERNET=."
        )
        return ExitCode.FAILED
    if len(host_ids) > 1:
        print_message(
            "A server needs only one of these IDs, and the first is the least likely to change."
            " For a node-locked license, use --computer, because a network adapter may be part of"
            " a removable docking station."
        )
    for host_id in host_ids:
        if host_id.warning:
            print_message(host_id.warning)
    return ExitCode.OK


def _print_computer_id(options: argparse.Namespace) -> int:
    """Print the ID for node-locked licenses, with a warning if it is unreliable."""
    warning = explain_weak_id()
    if options.json:
        print_json({"computer_id": computer_id(), "lasting": not warning})
    else:
        print_result(computer_id())
    if warning:
        print_message(warning)
    return ExitCode.OK
