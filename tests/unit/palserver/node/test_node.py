"""The state that a running server keeps across rereads, terms and clock jumps."""

import pytest

from palserver.model.alerts import Alert
from palserver.model.requests import Checkout, ClientCall, Status
from palserver.node.node import HISTORY_UPDATE_INTERVAL_S
from palserver.state_dir.clock_file import read_saved_clock
from tests.support.simulated.server import DAY_S, HOUR_S, SimulatedServer


def test_alert_is_logged_again_only_after_it_has_cleared(tmp_path):
    alert = Alert(kind="files", text="Example alert.")
    with SimulatedServer(tmp_path, "1.0 permanent 1") as server:
        server.start()
        for active_alerts in ([alert], [alert], [], [alert]):
            server.node.alerts_by_source["test"] = active_alerts
            server.advance(1)
        assert server.read_debug_log().count(alert.text) == 2


def test_lasting_alert_is_logged_again_after_reread_and_daily(server):
    server.node.alerts_by_source["test"] = [Alert(kind="files", text="Example alert.")]
    server.advance(1)
    server.run(server.admin.reread())
    assert server.read_debug_log().count("Example alert.") == 2
    server.advance(DAY_S)
    assert server.read_debug_log().count("Example alert.") == 3


def test_reread_updates_configuration_digests_in_status(server):
    server.request(Status())
    old_digests = server.last_response["configuration"]
    server.write_license("1.0 permanent 5")
    server.run(server.admin.reread())
    server.request(Status())
    assert server.last_response["configuration"] != old_digests


def deny_bob(server, times):
    """Fill the pool, and request another seat repeatedly. Only the first denial is logged now."""
    server.checkout("all seats", count=3)
    for attempt in range(times):
        assert server.checkout(f"attempt {attempt}", user="bob") == "seats-taken"


def test_denial_metric_counts_repeated_denials(server):
    deny_bob(server, times=3)
    assert server.node.denial_counts == {("F", "seats-taken"): 3}


def test_repeated_denials_are_logged_when_their_window_closes(server):
    # The first denial is logged immediately, and the other two later, in one summary.
    deny_bob(server, times=3)
    server.advance(HOUR_S)
    assert "bob@pc stands for 2" in server.read_debug_log()


def test_repeated_denials_are_logged_at_shutdown(server):
    # The first denial is logged immediately, and the other two later, in one summary.
    deny_bob(server, times=3)
    server.stop()
    assert "bob@pc stands for 2" in server.read_debug_log()


def set_suspension(server, reason):
    """Suspend the server, or resume it if ``reason`` is empty, and let its term end or begin."""

    async def apply():
        server.node.set_suspension(reason)

    server.run(apply())
    server.advance(0)


def test_seat_held_across_two_terms_counts_once_in_history(server):
    server.checkout("a")
    set_suspension(server, "Paused.")
    set_suspension(server, "")
    server.advance(60)
    assert sum(server.seat_hours_by_day().values()) * HOUR_S == pytest.approx(60)


def test_former_master_reports_no_pool_usage(server):
    server.checkout("a")
    set_suspension(server, "Paused.")
    assert server.seats_in_use() == 0


async def start_long_poll(server, lease_id):
    """Send a checkout that waits for a master, and return the future of its response."""
    request = Checkout(id=lease_id, feature="F", version="1.0", count=1, holder={"user": "ann"})
    return server.node.handle_call(ClientCall(request=request, park_s=10))


def test_canceled_long_poll_makes_room_for_next_one(server, monkeypatch):
    monkeypatch.setattr("palserver.model.long_poll.MAX_LONG_POLLS", 1)
    set_suspension(server, "Paused.")
    server.run(start_long_poll(server, "canceled")).cancel()
    server.run(start_long_poll(server, "waiting"))
    set_suspension(server, "")
    assert server.renew("canceled", "waiting") == ["waiting"]


def test_shutdown_rejects_and_forgets_pending_long_poll(server):
    node = server.node
    set_suspension(server, "Paused.")
    response = server.run(start_long_poll(server, "a"))
    server.stop()
    assert response.result().status == 503
    assert not node._long_poll_futures


def test_clock_state_is_saved_periodically_instead_of_every_tick(server):
    at_startup = read_saved_clock(server.settings.state_dir)
    server.advance(1)
    assert read_saved_clock(server.settings.state_dir) == at_startup
    server.advance(HISTORY_UPDATE_INTERVAL_S)
    assert read_saved_clock(server.settings.state_dir) != at_startup


def test_clock_jump_is_saved_immediately(server):
    """A crash before the next periodic save must not lose it."""
    server.set_clock_offset(DAY_S)
    assert read_saved_clock(server.settings.state_dir).wall_s == server.wall_s()
