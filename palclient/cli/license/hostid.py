"""``palclient license hostid``: print the host IDs of this machine."""

from __future__ import annotations

import argparse
from typing import Any

from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import print_json, print_message, print_result
from palclient.licenses.machine import machine_ids


def add_to(parts: Any) -> None:
    """Add the parser."""
    parser = parts.add_parser("hostid", help="print the host IDs of this machine")
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Return 0 if this machine has a host ID, 1 if it has none."""
    found = machine_ids()
    if options.json:
        print_json(
            {
                "hostids": [
                    {"hostid": own.hostid, "interface": own.interface, "lasting": own.lasting}
                    for own in found
                ]
            }
        )
    else:
        for own in found:
            print_result(own.hostid)
    if not found:
        print_message(
            "This machine has no Ethernet address. Ask the publisher for a license with another"
            " kind of host ID, such as HOSTNAME= or INTERNET=."
        )
        return ExitCode.FAILED
    if len(found) > 1:
        print_message("Any one of them is enough. The first is the least likely to change.")
    if not found[0].lasting:
        print_message(
            f"{found[0].interface} is a virtual interface, as in a container: give it a fixed"
            " address, or the license is void when it is created again."
        )
    return ExitCode.OK
