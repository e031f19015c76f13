"""The application that test_onefile.py compiles: ``application MODE PUBLISHER_KEY``."""

# ruff: noqa: T201 - the test reads the output

import multiprocessing
import sys
from contextlib import suppress

import palclient


def use_seat(key):
    with palclient.seat("F", publisher_keys=[key]) as lease:
        return lease.valid


def run_pool(key, start_method):
    with multiprocessing.get_context(start_method).Pool(2) as pool:
        print(all(pool.map(use_seat, [key] * 4)), flush=True)


def check_out_in_worker(key):
    with palclient.checkout("F", publisher_keys=[key]) as lease:
        print(lease.valid, flush=True)


def run_worker(key):
    worker = multiprocessing.get_context("spawn").Process(target=check_out_in_worker, args=[key])
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)


def hold_seat(key):
    """Hold a seat until standard input is closed, and leave the check-in to palclient."""
    global lease  # noqa: PLW0603 - keeps the lease until the process exits
    palclient.install_signal_handlers()
    lease = palclient.checkout("F", publisher_keys=[key])
    print(lease.valid, flush=True)
    with suppress(EOFError):
        input()


def main(mode, key):
    assert hasattr(palclient, "__compiled__"), "palclient was included as bytecode."
    if mode == "hold":
        hold_seat(key)
    elif mode == "worker":
        run_worker(key)
    else:
        run_pool(key, start_method=mode)


if __name__ == "__main__":
    main(*sys.argv[1:])
