"""Command-line helpers for the simulations, chaos tests and benchmarks."""

import argparse
import sys
from collections.abc import Callable

MAX_PRINTED_TRACES = 3
EXIT_VIOLATED = 1  # the product broke a guarantee
EXIT_NOT_CAUGHT = 3  # the checkers missed a disabled rule


def int_at_least(minimum: int) -> Callable[[str], int]:
    """Return an argparse type for whole numbers of at least ``minimum``."""

    def parse(text: str) -> int:
        if not text.isdecimal() or int(text) < minimum:
            raise argparse.ArgumentTypeError(f"must be an integer from {minimum}, got {text!a}")
        return int(text)

    return parse


def show_progress(fraction: float | None, text: str) -> None:
    """Show a progress bar on a terminal, nothing in a pipe; None clears it."""
    if not sys.stderr.isatty():
        return
    if fraction is None:
        print("\r\x1b[K", end="", file=sys.stderr, flush=True)
    else:
        filled = int(30 * min(1.0, fraction))
        print(
            f"\r[{'#' * filled}{'.' * (30 - filled)}] {text}\x1b[K",
            end="",
            file=sys.stderr,
            flush=True,
        )
