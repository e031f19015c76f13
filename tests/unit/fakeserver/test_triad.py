"""FakeTriad's default license."""

from fakeserver import FakeTriad
from palclient import Client


def test_feature_defined_by_seat_count_allows_any_version():
    with FakeTriad(features={"F": 1}, in_process=True) as triad, Client(triad.servername) as client:
        triad.wait_until_serving()
        for version in ("0", "1", "2030.1"):
            with client.checkout("F", version=version) as lease:
                assert lease.valid
