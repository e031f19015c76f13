"""Test what successive renewal threads of one client share."""

from __future__ import annotations

import threading
from typing import Any

from palclient import Client
from palclient.messages import logs


class StubRenewalLoop:
    """Replaces the renewal thread's main loop with a function."""

    def __init__(self, run: Any) -> None:
        self.run = run


def test_exiting_thread_keeps_log_forwarder_of_its_successor() -> None:
    """Without its forwarder, the new renewal thread could block in a log handler and renew late."""
    second_started = threading.Event()
    second_may_exit = threading.Event()
    thread_ids: list[int] = []

    def run_second() -> None:
        thread_ids.append(threading.get_ident())
        second_started.set()
        second_may_exit.wait(30)

    def run_first() -> None:
        thread_ids.append(threading.get_ident())
        second_thread.start()
        assert second_started.wait(30)

    # This thread acts as the first renewal thread, and exits while a second one is running.
    with Client("1@127.0.0.1") as client:
        renewal_thread: Any = client._provider.open().renewal_thread
        second_thread = threading.Thread(
            target=renewal_thread._run,
            args=(StubRenewalLoop(run_second), threading.Event()),
            daemon=True,
        )
        renewal_thread._run(StubRenewalLoop(run_first), threading.Event())
        try:
            # The first thread has finished, and the second is still running.
            assert [thread_id in logs.forwarders for thread_id in thread_ids] == [False, True]
        finally:
            second_may_exit.set()
            second_thread.join(30)
        assert not logs.forwarders.keys() & set(thread_ids)
