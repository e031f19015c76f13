"""Editions on a real triad with a signed license, which only has the lesser edition."""

import signal
import time

import pytest

from palclient import Client, SeatsTaken
from tests.support.etcd.signed_triad import PUBLISHER_KEY
from tests.support.systems import needs_linux

pytestmark = needs_linux("SIGSTOP")

TIMEOUT_S = 30


def test_missing_edition_leaves_time_for_next_while_standby_is_silent(signed_triad):
    signed_triad.start()
    master = signed_triad.wait_until_serving()
    standby = next(node for node in signed_triad.nodes if node is not master)
    servers = ",".join(f"{node.port}@{node.host}" for node in signed_triad.nodes)
    standby.process.send_signal(signal.SIGSTOP)
    try:
        with Client(servers, publisher_keys=[PUBLISHER_KEY.public], timeout=TIMEOUT_S) as client:
            started_at = time.monotonic()
            lease = client.checkout(["PRO", "F"], count=5)
            assert lease.feature == "F"
            with pytest.raises(SeatsTaken):
                client.checkout(["F", "LITE"])
            assert time.monotonic() - started_at < TIMEOUT_S
    finally:
        standby.process.send_signal(signal.SIGCONT)
