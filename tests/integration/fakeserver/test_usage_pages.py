"""The usage report of a large pool, in pages: the node, the client and the command line."""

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

LIMIT_S = 45.0
HELD = MAX_PAGE_ENTRIES + 100
POOLS = {"SIM": 5, "CAD": 2 * MAX_PAGE_ENTRIES, "X": 3}


def take(node: FakeNode, number: int, feature: str, count: int = 1) -> str:
    """Check out seats and return the id."""
    checkout_id = str(UUID(int=number))
    holder = {"user": "ann", "host": "pc7", "display": "", "app": "", "pid": number + 1}
    body = {**CHECKOUT_BODY, "feature": feature, "count": count, "version": "1.5", "holder": holder}
    assert request_node(node, "PUT", f"/v1/checkouts/{checkout_id}", body)[0] == 201
    return checkout_id


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """A triad with more holders than fit on one page."""
    with FakeTriad(features=POOLS, ttl_s=600.0, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        master = triad.wait_until_serving(LIMIT_S)
        for number in range(HELD):
            take(master, number, "CAD")
        take(master, HELD, "SIM", 2)
        yield triad


@pytest.mark.long
def test_a_client_that_knows_no_pages_gets_all_pools_and_the_first_holders(
    triad: FakeTriad,
) -> None:
    """Protocol, Usage: all counts are right, and the answer is bounded."""
    _, body = request_node(triad.primary, "GET", "/v1/usage")
    in_use = {pool["feature"]: (pool["in_use"], len(pool["holders"])) for pool in body["features"]}
    assert in_use == {"SIM": (2, 1), "CAD": (HELD, MAX_PAGE_ENTRIES - 1), "X": (0, 0)}


def test_each_holder_is_listed_once(triad: FakeTriad, capsys: pytest.CaptureFixture[str]) -> None:
    """Protocol, Usage: the API, the command line and the fake triad agree."""
    with Client(triad.servername) as client:
        pools = client.usage(timeout=LIMIT_S)
    found = {pool.feature: [seat.holder.pid for seat in pool.holders] for pool in pools}
    assert found == {"CAD": [number + 1 for number in range(HELD)], "SIM": [HELD + 1], "X": []}
    assert pools[0].holders[0].version == "1.5"
    for pool in triad.usage()["features"]:
        ids = [str(UUID(int=pid - 1)) for pid in found[pool["feature"]]]
        assert [holder["id"] for holder in pool["holders"]] == ids
    command = ["status", "--usage", "--servers", triad.servername, "--timeout", str(LIMIT_S)]
    assert main([*command, "--json"]) == 0
    for pool in json.loads(capsys.readouterr().out)["usage"]:
        assert [seat["pid"] for seat in pool["holders"]] == found[pool["feature"]]
    assert main(command) == 0
    shown = capsys.readouterr().out
    assert shown.count("since") == HELD + 1
    assert shown.count("CAD: ") == 1


def test_the_page_shows_each_holder_of_a_later_pool(triad: FakeTriad) -> None:
    """A pool that is not the first one, and has more holders than a usage report has on a page."""
    shown: list[int] = []
    after: str | None = ""
    while after is not None:
        page = read_holders_page(triad, "CAD", after)
        shown += [each["holder"]["pid"] for each in page["holders"]]
        after = page["next"]
    assert shown == [number + 1 for number in range(HELD)]


@pytest.mark.parametrize("after", ["", "x", "-1", "99999999999999999999"])
def test_a_page_that_is_no_number_is_refused(triad: FakeTriad, after: str) -> None:
    """Protocol, Usage."""
    status, body = request_node(triad.primary, "GET", f"/v1/usage?after={after}")
    assert status == 400
    assert body["detail"].startswith("after must be an integer") is True
