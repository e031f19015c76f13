"""Repeated denials in the log, the events and the report of a server."""

import json

import pytest

from palclient import CheckoutDenied, Client, Holder
from tests.support.processes.children import WAIT_TIMEOUT_S

pytestmark = pytest.mark.real


def test_a_job_that_asks_again_and_one_that_gives_up_count_once(server):
    """Features that the license lacks share one row."""
    server.start().checkout(count=3)
    assert {server.checkout(user="bob").status for _ in range(40)} == {409}
    assert {server.checkout(user="eve", feature=f"TYPO{n}").status for n in range(3)} == {404}
    with (
        Client(
            server.servername, holder=Holder(user="cy", host="pc2"), timeout=WAIT_TIMEOUT_S
        ) as client,
        pytest.raises(CheckoutDenied),
    ):
        client.checkout("F", wait=0.3)
    server.wait_for_log("GIVEN UP")
    report = json.loads(server.run_command("report", "--json").stdout)
    users = {each["user"]: (each["denials"], each["no_seat"]) for each in report["users"]}
    assert users == {"ann": (0, 0), "bob": (40, 1), "cy": (0, 1)}
    features = {each["feature"]: (each["denials"], each["no_seat"]) for each in report["features"]}
    assert features == {"F": (40, 2), "(not licensed)": (3, 0)}
    assert server.log.count('DENIED: "F" bob') == 1
    first, folded = server.run_command("events", "--denied", "--user", "bob").stdout.splitlines()
    assert "Repeated" not in first
    assert "Repeated 39 times" in folded


@pytest.mark.long
def test_the_repetitions_are_listed_when_their_window_ends(server):
    """In the log and in the events."""
    server.start(clock_offset_s=0).exec_python("palserver.history.denials.WINDOW_S = 5")
    server.checkout(count=3)
    for _ in range(3):
        server.checkout(user="bob")
    server.wait_for_log("The denial of bob@pc7 stands for 2 since")
    assert "Repeated 2 times" in server.run_command("events", "--denied").stdout
