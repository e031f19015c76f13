"""Aggregation of repeated denials in the server's log, events and report."""

import json

import pytest

from palclient import CheckoutDenied, Client, Holder
from tests.support.processes.children import WAIT_TIMEOUT_S

pytestmark = pytest.mark.real


def test_repeated_denials_and_abandoned_wait_each_count_as_one_shortage(server):
    """A client that keeps retrying must not inflate the demand shown in the usage report.

    The report's ``denials`` counts requests, whereas ``no_seat`` counts distinct seat shortages.
    """
    # ann takes all seats, bob retries, eve requests unlicensed features, and cy queues briefly.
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
    users = {row["user"]: (row["denials"], row["no_seat"]) for row in report["users"]}
    assert users == {"ann": (0, 0), "bob": (40, 1), "cy": (0, 1)}

    features = {row["feature"]: (row["denials"], row["no_seat"]) for row in report["features"]}
    assert features == {"F": (40, 2), "(not licensed)": (3, 0)}

    # The debug log has only bob's first denial. The event log summarizes the rest.
    assert server.log.count('DENIED: "F" bob') == 1

    first_event, summary_event = server.run_command(
        "events", "--denied", "--user", "bob"
    ).stdout.splitlines()
    assert "Repeated" not in first_event
    assert "Repeated 39 times" in summary_event


@pytest.mark.long
def test_repeated_denials_are_summarized_after_aggregation_window(server):
    server.start(clock_offset_s=0).exec_python("palserver.history.denials.WINDOW_S = 5")
    # With all seats taken, bob's first denial is logged immediately, and two are aggregated.
    server.checkout(count=3)
    for _ in range(3):
        server.checkout(user="bob")
    server.wait_for_log("The denial of bob@pc7 stands for 2 since")
    assert "Repeated 2 times" in server.run_command("events", "--denied").stdout
