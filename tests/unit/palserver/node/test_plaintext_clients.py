"""Tracking clients without TLS as they connect and disconnect."""

from types import SimpleNamespace

from palserver.node.plaintext_clients import PlaintextClientTracker
from tests.support.simulated.server import DAY_S, START_S


def test_each_client_address_is_logged_once(caplog):
    caplog.set_level("INFO", logger="palserver")
    tracker = PlaintextClientTracker()
    tracker.add("first connection", "192.0.2.1")
    tracker.add("second connection", "192.0.2.1")
    assert caplog.text.count("192.0.2.1") == 1


def test_alert_reports_when_last_plaintext_client_disconnected(monkeypatch):
    tracker = PlaintextClientTracker()
    tracker.add("plaintext connection", "192.0.2.1")
    monkeypatch.setattr("palserver.clock.wall_s", lambda: START_S)  # Noon on 2030-03-01.
    tracker.discard("plaintext connection")
    monkeypatch.setattr("palserver.clock.wall_s", lambda: START_S + DAY_S)
    # A TLS connection that closes a day later must not change the reported time.
    tracker.discard("TLS connection")

    settings = SimpleNamespace(allow_plain=True, tls_cert="tls.pem")
    (alert,) = tracker.alerts(settings, is_master=True)
    assert "since 2030-03-01 12:00" in alert.text
