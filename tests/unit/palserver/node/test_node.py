"""The state that a running server keeps across rereads, terms and clock jumps."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime
from unittest.mock import Mock, patch

import pytest
import trustme

from palserver.events.log import EVENT_WRITE_ALERT
from palserver.history.file import read_rows
from palserver.model.alerts import Alert
from palserver.model.clock_trust import MAX_DISTRUST_S, ClockOffsets
from palserver.model.requests import Checkout, ClientCall, Status, Usage
from palserver.model.roles import Role
from palserver.node.node import HISTORY_UPDATE_INTERVAL_S, HISTORY_WRITE_ALERT
from palserver.state_dir.clock_file import read_saved_clock
from tests.support.loopback_licenses import TRIAD_PORTS, load_loopback_license
from tests.support.simulated.configured_server import ACCESS_KEY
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
    assert server.warnings("history") == []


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


def test_clock_jump_is_logged_once_and_saved_when_accepted(server):
    server.set_clock_offset(-MAX_DISTRUST_S)
    server.advance(MAX_DISTRUST_S - 1)
    server.advance(2)
    assert read_saved_clock(server.settings.state_dir).trusted_s == server.wall_s()
    assert server.read_debug_log().count("jumped by") == 1
    assert f"-{MAX_DISTRUST_S:.0f} seconds" in server.read_debug_log()


def test_license_dates_follow_peers_that_outvote_local_clock(server):
    monitor = server.node.clock_monitor
    for lead_s, followed_s in ((DAY_S, DAY_S), (-30, 0)):
        monitor.last_known_peers = [ClockOffsets.without_jump(monitor.local.wall_s + lead_s)] * 2
        assert server.call(server.node.license_time_s) == server.wall_s() + followed_s


def test_long_poll_is_redirected_when_peer_becomes_master(server):
    server.depose()
    canceled = server.run(start_long_poll(server, "canceled"))
    waiting = server.run(start_long_poll(server, "waiting"))
    server.override_view(master=Role.SECONDARY)

    async def disconnect_during_election():
        canceled.cancel()
        server.node.store.on_change()

    server.run(disconnect_during_election())
    assert waiting.result().body["master"] == "secondary"


def test_long_poll_times_out_without_master(server):
    server.depose()
    response = server.run(start_long_poll(server, "a"))
    server.advance(9)
    assert not response.done()
    server.advance(1)
    assert response.result().status == 503


def test_stopping_server_rejects_long_poll_immediately(server):
    server.call(server.node.stop)
    assert server.run(start_long_poll(server, "a")).result().status == 503


def test_server_stopped_during_election_does_not_serve(server):
    set_suspension(server, "Paused.")
    become_master = server.node.store.become_master

    async def win_and_stop(features):
        asyncio.get_running_loop().call_soon(server.node.stop)
        return await become_master(features)

    server.node.store.become_master = win_and_stop
    set_suspension(server, "")
    assert server.node.master is None


def get_status(server):
    assert server.request(Status()) == 200
    return server.last_response


@pytest.mark.parametrize(
    "view, state, master",
    [
        ({"master": None, "quorum": False}, "no_quorum", None),
        ({"master": Role.PRIMARY}, "electing", None),  # The store still names this server.
        ({"master": Role.SECONDARY, "is_ready": False}, "starting", "secondary"),
        ({"master": Role.SECONDARY}, "standby", "secondary"),
    ],
)
def test_status_of_non_master_follows_cluster_view(server, view, state, master):
    server.depose()
    server.override_view(**view)
    status = get_status(server)
    assert status["state"] == server.health() == state
    assert status["master"] == master
    assert server.node.is_in_production() is (state == "standby")


def test_status_has_advice_and_blockers_only_when_they_apply(server):
    server.override_view(yields_to=("27000@b",))
    status = get_status(server)
    assert status["master"] == "primary"
    assert status["hostid"] == "ANY"
    assert not status.keys() & {"advice", "gives_way_to"}

    server.override_view(advice=("Upgrade.",))
    server.depose()
    status = get_status(server)
    assert status["advice"] == ["Upgrade."]
    assert status["gives_way_to"] == ["27000@b"]


def test_rejection_gives_cause_from_suspension_or_else_from_store(server):
    server.depose()
    server.override_view(cause="Slow disk.")
    assert server.checkout("a") == "electing"
    assert server.last_response["detail"] == "Slow disk."
    set_suspension(server, "Paused.")
    assert server.checkout("a") == "no-quorum"
    assert server.last_response["detail"] == "Paused."


def test_only_master_counts_held_seats(server):
    server.checkout("a", count=2)
    assert server.node.seats_in_use("F") == 2
    server.depose()
    assert server.node.seats_in_use("F") == 0


def test_health_reports_expired_certificate_and_license(tmp_path):
    certificate = trustme.CA().issue_cert("127.0.0.1", not_after=datetime(2030, 3, 2, tzinfo=UTC))
    certificate.private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    with SimulatedServer(tmp_path, "1.0 2-mar-2030 1") as server:
        server.settings = replace(server.settings, tls_cert=tmp_path / "tls.pem")
        server.start()
        for health in ("master", "certificate_expired", "unlicensed"):
            assert server.health() == health
            server.advance(DAY_S)


def make_checkout(feature):
    holder = {"user": "ann", "host": "pc"}
    return Checkout(id=feature, feature=feature, version="1.0", count=1, holder=holder)


def test_missing_access_key_counts_as_denial_only_for_checkout_on_master(
    server, tmp_path, monkeypatch
):
    monkeypatch.setattr(
        "palclient.messages.secrecy._registered_keys", ()
    )  # Loading a key registers it.
    server.stop()
    server.settings = replace(server.settings, access_keys=tmp_path / "keys")
    server.settings.access_keys.write_text(ACCESS_KEY)
    server.start()

    def reject(request, key=None):
        headers = [(b"authorization", f"Bearer {key}".encode())] if key else []
        return server.call(server.node.reject_if_unauthorized, ClientCall(request=request), headers)

    checkout = make_checkout("F")
    assert reject(checkout, ACCESS_KEY) is None
    assert "not valid" in reject(Usage(), "wrong").body["detail"]
    assert "needs" in reject(Usage()).body["detail"]
    assert "term" not in reject(checkout).body
    server.depose()
    assert reject(checkout).body["term"] == 0
    assert server.node.denial_counts == {("F", "unauthorized"): 1}


def test_denial_metric_counts_unknown_features_together(server):
    for name in "XY":
        server.request(make_checkout(name))
    assert server.node.denial_counts == {("", "feature-unknown"): 2}


def test_unwritable_history_causes_alert(server, monkeypatch):
    monkeypatch.setattr("palserver.history.recorder.UsageRecorder.is_failing", True)
    assert server.warnings("history") == [HISTORY_WRITE_ALERT.text]


def test_error_while_recording_event_causes_alert_but_grants_seat(server):
    with patch.object(server.node.events, "record", side_effect=ValueError):
        assert server.checkout("a") == 201
    assert server.warnings("history") == [EVENT_WRITE_ALERT.text]


def test_unwritable_event_log_causes_alert_whose_end_is_logged(server):
    for is_failing in (True, False):
        server.node.events.is_failing = is_failing
        server.advance(1)
        assert bool(server.warnings("history")) is is_failing
        assert ("cleared" in server.read_debug_log()) is not is_failing


def test_alert_that_is_normal_at_startup_is_reported_but_not_logged(server):
    alert = Alert(kind="triad", text="Example alert.")
    server.override_view(alerts=(alert,), startup_warnings=(alert.text,))
    server.advance(1)
    assert server.warnings("triad") == [alert.text]
    assert alert.text not in server.read_debug_log()


@pytest.mark.parametrize("kind, log_count", [("files", 2), ("plain", 1)])
def test_changed_alert_is_logged_again_unless_it_counts_plaintext_clients(server, kind, log_count):
    for number in range(2):
        server.node.alerts_by_source["test"] = [Alert(kind=kind, text=f"Example {number}.")]
        server.advance(1)
    assert server.read_debug_log().count("Example") == log_count


def test_response_to_long_poll_reports_how_long_it_waited(server):
    set_suspension(server, "Paused.")
    response = server.run(start_long_poll(server, "a"))
    server.advance(4)
    set_suspension(server, "")
    server.advance(0)
    assert response.result().body["waited_s"] == 4


def test_suspension_withdraws_server_from_election_until_lifted(server):
    server.depose()
    server.node.store.become_master = Mock(wraps=server.node.store.become_master)
    set_suspension(server, "Paused.")
    server.node.store.become_master.assert_not_called()
    set_suspension(server, "")
    server.node.store.become_master.assert_called_once()


def test_suspended_triad_member_keeps_quorum_but_is_not_standby(server, tmp_path):
    server.call(server.node.configure, load_loopback_license(tmp_path, TRIAD_PORTS))
    server.override_view(master=Role.SECONDARY)
    set_suspension(server, "Paused.")
    status = get_status(server)
    assert status["state"] == "starting"
    assert "hostid" not in status


def test_periodic_ticks_write_seat_time_and_highest_limit_to_history(server):
    server.checkout("a", count=2)
    server.checkout("b")
    server.advance(60)
    server.checkin("b")
    server.advance(30)
    server.checkin("a")
    for seats in (9, 3):
        server.write_license(f"1.0 permanent {seats}")
        server.run(server.admin.reread())
    server.true_time_s += HISTORY_UPDATE_INTERVAL_S
    one_round = patch("asyncio.sleep", side_effect=[None, asyncio.CancelledError])
    with one_round, pytest.raises(asyncio.CancelledError):
        server.run(server.node.tick_forever())
    (total,) = [row for row in read_rows(server.settings.state_dir) if not row.user]
    assert (total.seat_s, total.limit) == (3 * 60 + 2 * 30, 9)
