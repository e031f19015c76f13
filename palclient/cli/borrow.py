"""``palclient borrow``: borrow a seat for use without a license server."""

from __future__ import annotations

import argparse
from typing import Any

from palclient.cli.arguments import add_server_arguments, duration, seconds
from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import print_json, print_message, print_result, print_table
from palclient.models import BorrowedSeat
from palclient.text.excerpt import printable


def add_to(commands: Any) -> None:
    """Add the command's parser."""
    parser: argparse.ArgumentParser = commands.add_parser(
        "borrow", help="borrow a seat, to use it where no license server can be reached"
    )
    parser.add_argument("feature", metavar="FEATURE", nargs="?", help="the feature to borrow")
    parser.add_argument(
        "--for",
        dest="for_s",
        metavar="TIME",
        type=duration,
        help="how long, such as 12h or 3d; the servers may allow less",
    )
    parser.add_argument(
        "--version", metavar="V", default="0", help="the version that the application asks for"
    )
    parser.add_argument("--count", metavar="N", type=int, default=1, help="seats (default 1)")
    parser.add_argument("--list", action="store_true", help="show the borrowed seats")
    parser.add_argument(
        "--return",
        dest="returned",
        metavar="FEATURE",
        nargs="?",
        const="",
        help="return the seats of a feature before they end",
    )
    parser.add_argument(
        "--timeout",
        metavar="S",
        type=seconds,
        default=10.0,
        help="seconds to look for a serving master (default 10)",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    add_server_arguments(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Return 0, or 1 if a listed seat cannot be used."""
    from palclient.client.client import Client

    is_returning = options.returned is not None
    feature = options.returned or options.feature
    if options.list + is_returning + (options.for_s is not None) != 1:
        options.parser.error("use one of --for, --list and --return")
    if not options.list and not feature:
        options.parser.error("name a feature")
    with Client(
        options.servers,
        ini=options.ini,
        app=options.app,
        ini_names=options.ini_name,
        timeout=options.timeout,
    ) as client:
        if options.for_s is not None:
            _report_unusable(client.borrowed())
        if options.list:
            seats = client.borrowed()
        elif is_returning:
            seats = client.return_borrowed(feature)
            _report_unusable(client.borrowed())
        else:
            seats = (
                client.borrow(
                    feature,
                    for_s=options.for_s,
                    version=options.version,
                    count=options.count,
                ),
            )
    if options.json:
        print_json({"seats": [_as_json(seat) for seat in seats]})
    elif options.list:
        _print_seats(seats)
    elif is_returning:
        print_result(printable(f"Returned: {feature}"))
    else:
        until = seats[0].until.astimezone()
        print_result(printable(f"Borrowed: {feature} until {until:%Y-%m-%d %H:%M}"))
    is_usable = is_returning or not any(seat.problem for seat in seats)
    return ExitCode.OK if is_usable else ExitCode.FAILED


def _report_unusable(seats: tuple[BorrowedSeat, ...]) -> None:
    """Name the other seats that cannot be used; listing them has removed those that ended (B3)."""
    for seat in seats:
        if seat.problem:
            print_message(
                printable(f"A borrowed seat of {seat.feature} cannot be used: {seat.problem}.")
            )


def _print_seats(seats: tuple[BorrowedSeat, ...]) -> None:
    if not seats:
        print_message("No seat is borrowed by this user on this computer.")
        return
    print_table(
        [
            (
                seat.feature,
                seat.count,
                f"{seat.until.astimezone():%Y-%m-%d %H:%M}",
                f"cannot be used: {seat.problem} ({seat.path})" if seat.problem else "usable",
            )
            for seat in seats
        ],
        columns=("feature", "seats", "until", "state"),
        line="{}: {} until {}, {}",
    )


def _as_json(seat: BorrowedSeat) -> dict[str, object]:
    return {
        "feature": seat.feature,
        "version": seat.version,
        "count": seat.count,
        "until": seat.until.isoformat(),
        "path": seat.path,
        "problem": seat.problem,
    }
