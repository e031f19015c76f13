"""FakeTriad's default license."""

from fakeserver import FakeTriad
from palclient import Client
from tests.support.processes.children import FAST_HEARTBEAT_S, WAIT_TIMEOUT_S


def test_feature_defined_by_seat_count_allows_any_version():
    with (
        FakeTriad(features={"F": 1}, in_process=True, heartbeat_s=FAST_HEARTBEAT_S) as triad,
        Client(triad.servername) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        for version in ("0", "1", "2030.1"):
            with client.checkout("F", version=version) as lease:
                assert lease.valid
