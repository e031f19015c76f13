"""Pagination of a large usage report in the node, the client and the command line."""

from __future__ import annotations

import json
from collections.abc import Iterator
from uuid import UUID

import pytest

from fakeserver import FakeNode, FakeTriad
from fakeserver.page.snapshot import read_holders_page
from palclient import Client
from palclient.cli import main
from palserver.licensing.handlers.usage_report import MAX_PAGE_ENTRIES
from tests.support.fake_requests import CHECKOUT_BODY, request_node
from tests.support.processes.children import SLOW_HEARTBEAT_S

pytestmark = pytest.mark.real

WAIT_TIMEOUT_S = 45.0
CAD_HOLDER_COUNT = MAX_PAGE_ENTRIES + 100
POOLS = {"SIM": 5, "CAD": 2 * MAX_PAGE_ENTRIES, "X": 3}


def checkout_seats(node: FakeNode, number: int, feature: str, count: int = 1) -> str:
    """Check out seats with ``number`` as the UUID and ``number + 1`` as the PID; return the ID."""
    checkout_id = str(UUID(int=number))
    holder = {"user": "ann", "host": "pc7", "display": "", "app": "", "pid": number + 1}
    body = {**CHECKOUT_BODY, "feature": feature, "count": count, "version": "1.5", "holder": holder}
    assert request_node(node, "PUT", f"/v1/checkouts/{checkout_id}", body)[0] == 201
    return checkout_id


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """A triad with more holders than fit on one page."""
    with FakeTriad(features=POOLS, ttl_s=600.0, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        for number in range(CAD_HOLDER_COUNT):
            checkout_seats(master, number, "CAD")
        checkout_seats(master, CAD_HOLDER_COUNT, "SIM", 2)
        yield triad


@pytest.mark.long
def test_first_usage_page_has_full_counts_but_limited_holders(
    triad: FakeTriad,
) -> None:
    """A client that does not support pagination must still get correct totals."""
    _, body = request_node(triad.primary, "GET", "/v1/usage")
    counts = {pool["feature"]: (pool["in_use"], len(pool["holders"])) for pool in body["features"]}
    # SIM's only holder has two seats. CAD's holders fill the rest of the page.
    assert counts == {"SIM": (2, 1), "CAD": (CAD_HOLDER_COUNT, MAX_PAGE_ENTRIES - 1), "X": (0, 0)}


@pytest.mark.long(each_python=True)
def test_client_triad_and_cli_list_each_holder_once_across_pages(
    triad: FakeTriad, capsys: pytest.CaptureFixture[str]
) -> None:
    """CAD has more holders than fit on a page, and SIM has one.

    Their PIDs count up from 1, and their checkout IDs from 0.
    """
    with Client(triad.servername) as client:
        pools = client.usage(timeout=WAIT_TIMEOUT_S)
    pids_by_feature = {pool.feature: [seat.holder.pid for seat in pool.holders] for pool in pools}
    assert pids_by_feature == {
        "CAD": [number + 1 for number in range(CAD_HOLDER_COUNT)],
        "SIM": [CAD_HOLDER_COUNT + 1],
        "X": [],
    }
    assert pools[0].holders[0].version == "1.5"

    for pool in triad.usage()["features"]:
        ids = [str(UUID(int=pid - 1)) for pid in pids_by_feature[pool["feature"]]]
        assert [holder["id"] for holder in pool["holders"]] == ids

    command = ["status", "--usage", "--servers", triad.servername, "--timeout", str(WAIT_TIMEOUT_S)]
    assert main([*command, "--json"]) == 0

    for pool in json.loads(capsys.readouterr().out)["usage"]:
        assert [seat["pid"] for seat in pool["holders"]] == pids_by_feature[pool["feature"]]
    assert main(command) == 0

    output = capsys.readouterr().out
    assert output.count("since") == CAD_HOLDER_COUNT + 1  # Once per holder.
    assert output.count("CAD: ") == 1


def test_dashboard_lists_all_holders_of_pool_spanning_usage_pages(triad: FakeTriad) -> None:
    """CAD is the second pool in the usage report. Its holders' PIDs count up from 1."""
    pids: list[int] = []
    cursor: str | None = ""
    while cursor is not None:
        page = read_holders_page(triad, "CAD", cursor)
        pids += [seat["holder"]["pid"] for seat in page["holders"]]
        cursor = page["next"]
    assert pids == [number + 1 for number in range(CAD_HOLDER_COUNT)]


@pytest.mark.parametrize("cursor", ["", "x", "-1", "99999999999999999999"])
def test_invalid_usage_cursor_is_rejected(triad: FakeTriad, cursor: str) -> None:
    status, body = request_node(triad.primary, "GET", f"/v1/usage?after={cursor}")
    assert status == 400
    assert body["detail"].startswith("after must be an integer") is True
