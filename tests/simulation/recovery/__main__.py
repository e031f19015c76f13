"""Compare running programs with new clients in many histories."""

import argparse
import logging
import sys
import traceback
from collections import Counter
from contextlib import redirect_stderr
from io import StringIO

from tests.simulation.recovery.program import BrokenPromise
from tests.simulation.recovery.running import check_seed
from tests.simulation.recovery.virtual_world import VirtualWorld


def main():
    """Print each failure and their counts; return 1 if there is one."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulation.recovery", description=__doc__
    )
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--histories", type=int, default=1)
    parser.add_argument("--shrink", type=int, default=3, help="how many failures to shrink")
    parser.add_argument("--real", action="store_true", help="with processes and sockets")
    parser.add_argument("--log", action="store_true", help="show the logs of client and servers")
    asked, kind, faults = parser.parse_args(), VirtualWorld, Counter()
    if asked.real:
        from tests.simulation.recovery.real_world import RealWorld as kind  # noqa: N813
    logger = logging.getLogger("palclient")
    logger.addHandler(logging.StreamHandler(sys.stdout) if asked.log else logging.NullHandler())
    logger.setLevel(logging.DEBUG if asked.log else logging.WARNING)
    logging.getLogger().addHandler(logging.NullHandler())
    for seed in range(asked.seed, asked.seed + asked.histories):
        try:
            # The servers write their logs there.
            with redirect_stderr(sys.stdout if asked.log else StringIO()):
                check_seed(seed, kind, shrinks=faults.total() < asked.shrink)
        except BrokenPromise as fault:
            faults[fault.what] += 1
            if fault.__cause__:
                traceback.print_exception(fault.__cause__, file=sys.stdout)
            print(fault, *fault.__notes__, sep="\n", flush=True)
    print(f"{faults.total()} of {asked.histories} histories fail: {dict(faults)}")
    return int(bool(faults))


if __name__ == "__main__":
    sys.exit(main())
