"""``palclient license keygen``: create the key pair of a publisher or of a license server."""

from __future__ import annotations

import argparse
from typing import Any

from palclient.cli.arguments import file_name
from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import print_json, print_message, print_result


def add_subcommand(subparsers: Any) -> None:
    """Register the ``license keygen`` subcommand and its arguments."""
    parser = subparsers.add_parser(
        "keygen", help="generate a key pair for a publisher or a license server"
    )
    parser.add_argument("file", metavar="FILE", type=file_name, help="the file to create")
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Generate a key pair, save it to a new file and print the public key.

    Raises:
        ConfigError: the file exists or cannot be written, or the ``signing`` extra is missing.
    """
    from palclient.licenses.file.signing import new_key, write_key
    from palclient.platforms.files import describe_exposed_key

    key = new_key()
    write_key(options.file, key)
    if warning := describe_exposed_key(options.file):
        print_message(f"warning: {warning}")
    public_key = key.public.hex()
    if options.json:
        print_json({"file": options.file, "public_key": public_key})
        return ExitCode.OK
    print_result(public_key)
    print_message(
        f"{options.file} contains the private key; keep it on this machine. The line above is the"
        " public key. For a server, send it to the publisher along with the host ID. If you are the"
        " publisher, embed it in your application (publisher_keys)."
    )
    return ExitCode.OK
