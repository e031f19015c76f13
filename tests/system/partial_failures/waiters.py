"""Applications that queue for the only seat of SINGLE, one after another, as a script.

It prints "queued" once all of them wait. After SIGUSR1, the holder checks the seat in, and the
script prints the waiters' numbers in the order in which they got it.
"""

import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from palclient import Client
from palclient.events import Waiting

MAX_WAIT_S = 600


def wait_for_seat(servers, number, is_queued, order):
    """Queue for the seat, append ``number`` to ``order`` once it is granted, and check it in."""

    def on_event(event):
        if isinstance(event, Waiting):
            is_queued.set()

    client = Client(servers, on_event=on_event)
    with client, client.checkout("SINGLE", wait=MAX_WAIT_S):
        order.append(number)


def main(servers, count):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    order = []
    waiters = []
    with ThreadPoolExecutor(count) as executor:
        with Client(servers) as client, client.checkout("SINGLE"):
            for number in range(count):
                is_queued = threading.Event()
                waiters.append(executor.submit(wait_for_seat, servers, number, is_queued, order))
                assert is_queued.wait(MAX_WAIT_S)
            sys.stdout.write("queued\n")
            signal.sigtimedwait([signal.SIGUSR1], MAX_WAIT_S)
        for waiter in waiters:
            waiter.result()
    sys.stdout.write(f"{order}\n")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
