"""Features that are given by their number of seats are for every version of a program."""

from fakeserver import FakeTriad
from palclient import Client


def test_a_feature_without_a_license_line_has_seats_for_any_version():
    with FakeTriad(features={"F": 1}, in_process=True) as triad, Client(triad.servername) as client:
        triad.wait_until_serving()
        for version in ("0", "1", "2030.1"):
            with client.checkout("F", version=version) as lease:
                assert lease.valid
