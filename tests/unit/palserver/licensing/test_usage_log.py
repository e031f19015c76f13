"""The debug log lines of usage events. FLEXnet log parsers read the first line of each."""

import pytest

from palserver.licensing.usage_log import request_event
from palserver.model.requests import Checkout
from tests.support.simulated.pools import make_pool
from tests.support.simulated.server import SimulatedServer


@pytest.mark.parametrize(
    "count, details, suffix",
    [
        (1, {}, ""),
        (2, {}, "  (2 licenses)"),
        (1, {"reason": "Full"}, "  (Full)"),
        (2, {"reason": "Full", "code": -4}, "  (2 licenses) (Full. (-4,0))"),
    ],
)
def test_event_without_address_is_one_line_in_flexnet_format(count, details, suffix):
    request = Checkout(
        id="a", feature="A", version="1", count=count, holder={"user": "ann lee", "host": "pc"}
    )
    assert request_event("DENIED", request, **details).lines == [f'DENIED: "A" ann_lee@pc{suffix}']


@pytest.mark.parametrize(
    "for_s, values", [(0, ["10.0.0.1"]), (60, ["2030-01-01T00:01:00.000Z", "10.0.0.1"])]
)
def test_borrow_period_and_address_are_logged_only_with_grant(for_s, values):
    master = make_pool("1 permanent 1 BORROW")
    master.checkout("a", for_s=for_s, address="10.0.0.1")
    master.checkin("a")
    grant, checkin = master.usage_events
    assert [line.split()[-1] for line in grant.lines[1:]] == values
    assert checkin.lines == ['IN: "A" ann@pc']


@pytest.mark.parametrize(
    "argument, hidden",
    [
        ("out", ['OUT: "F"']),
        ("IN", ['IN: "F"']),
        ("DENIED", ['DENIED: "F"', 'DENIED: "X"']),
        ("UNSUPPORTED", ['DENIED: "X"']),
        ("QUEUED", [' QUEUED: "F"', 'DEQUEUED: "F"']),
    ],
)
def test_nolog_hides_lines_from_debug_log_but_not_events(tmp_path, argument, hidden):
    entries = 'OUT: "F"', 'IN: "F"', 'DENIED: "F"', 'DENIED: "X"', ' QUEUED: "F"', 'DEQUEUED: "F"'
    with SimulatedServer(tmp_path, "1.0 permanent 1") as server:
        server.options.write_text(f"NOLOG {argument}")
        server.start()
        recorded = []
        server.node.events.record = recorded.extend
        server.checkout("a")
        server.checkout("b", "bob")
        server.checkout("c", "cy", queue=True)
        holder = {"user": "di", "host": "pc"}
        server.request(Checkout(id="d", feature="X", version="1", count=1, holder=holder))
        server.checkin("c", "a")
        log = server.read_debug_log()
    assert [entry for entry in entries if entry not in log] == hidden
    assert len(recorded) == len(entries)
