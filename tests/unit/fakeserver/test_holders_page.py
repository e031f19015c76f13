"""The dashboard's list of holders, built from the master's usage report."""

from types import SimpleNamespace

from fakeserver.page.snapshot import HOLDERS_PER_PAGE, POSITIONS_PER_FEATURE, read_holders_page


def test_lingering_seats_follow_holders_and_queue_comes_from_last_report_page():
    holders = [f"user{number}" for number in range(HOLDERS_PER_PAGE - 1)]
    pool = {"feature": "X", "queued": 1, "holders": [], "lingering": [], "queue": []}
    report = {
        0: {"features": [pool | {"holders": holders, "lingering": ["ann", "bob"]}]},
        POSITIONS_PER_FEATURE - 1: {"features": [pool | {"queue": ["eve"]}]},
    }
    triad = SimpleNamespace(features=["X"], usage_page=report.get)

    first = read_holders_page(triad, "X", "")
    assert first["holders"] == [*holders, "ann"]
    assert first["queue"] == ["eve"]
    second = read_holders_page(triad, "X", first["next"])
    assert second["holders"] == ["bob"]
    assert second["next"] is None
