"""How a running server logs its alerts."""

from palserver.model.alerts import Alert
from tests.support.simulated.server import SimulatedServer


def test_alert_is_logged_again_only_after_it_has_cleared(tmp_path):
    alert = Alert(kind="files", text="Example alert.")
    with SimulatedServer(tmp_path, "1.0 permanent 1") as server:
        server.start()
        for active_alerts in ([alert], [alert], [], [alert]):
            server.node.alerts_by_source["test"] = active_alerts
            server.advance(1)
        assert server.read_debug_log().count(alert.text) == 2
