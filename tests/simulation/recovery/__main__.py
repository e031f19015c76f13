"""Check in many random histories that a running application works as well as a new one."""

import argparse
import logging
import sys
import traceback
from collections import Counter
from contextlib import redirect_stderr
from io import StringIO

from tests.simulation.recovery.application import InvariantViolation
from tests.simulation.recovery.runner import check_random_history
from tests.simulation.recovery.simulated_backend import SimulatedServerBackend


def main():
    """Run the requested seeds, print each failure and a summary, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulation.recovery", description=__doc__
    )
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--histories", type=int, default=1)
    parser.add_argument("--shrink", type=int, default=3, help="how many failures to shrink")
    parser.add_argument("--real", action="store_true", help="with processes and sockets")
    parser.add_argument("--log", action="store_true", help="show the logs of client and servers")
    args = parser.parse_args()
    backend_class = SimulatedServerBackend
    failure_counts = Counter()
    if args.real:
        from tests.simulation.recovery.process_backend import SubprocessServerBackend

        backend_class = SubprocessServerBackend
    logger = logging.getLogger("palclient")
    logger.addHandler(logging.StreamHandler(sys.stdout) if args.log else logging.NullHandler())
    logger.setLevel(logging.DEBUG if args.log else logging.WARNING)
    logging.getLogger().addHandler(logging.NullHandler())
    for seed in range(args.seed, args.seed + args.histories):
        try:
            # The servers log to stderr.
            with redirect_stderr(sys.stdout if args.log else StringIO()):
                check_random_history(
                    seed, backend_class, shrinks=failure_counts.total() < args.shrink
                )
        except InvariantViolation as violation:
            failure_counts[violation.check_name] += 1
            if violation.__cause__:
                traceback.print_exception(violation.__cause__, file=sys.stdout)
            print(violation, *violation.__notes__, sep="\n", flush=True)
    print(f"{failure_counts.total()} of {args.histories} histories fail: {dict(failure_counts)}")
    return int(bool(failure_counts))


if __name__ == "__main__":
    sys.exit(main())
