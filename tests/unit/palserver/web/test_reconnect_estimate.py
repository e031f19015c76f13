"""Estimating how long all TLS clients need to reconnect."""

import asyncio
import ssl

import pytest
import trustme

from palserver.web import reconnect_estimate


def test_handshake_is_measured_once_and_only_for_many_tls_clients(monkeypatch):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    measured = []
    monkeypatch.setattr(
        reconnect_estimate, "measure_handshake_s", lambda tls: measured.append(tls) or 0.004
    )

    async def estimate_each(*steps):
        """Return one estimator's reconnect time for each ``(client count, TLS context)``."""
        estimator = reconnect_estimate.ReconnectTimeEstimator()
        return [await estimator.estimate_s(*step) for step in steps]

    # With fewer than 200 clients, or without TLS, the reconnect time is negligible.
    assert asyncio.run(estimate_each((199, tls), (1000, None))) == [0, 0]
    # Otherwise it is the peak client count times the 4 ms handshake.
    assert asyncio.run(estimate_each((1000, tls), (2000, tls), (1999, tls))) == [4, 8, 8]
    assert measured == [tls]


def test_handshake_time_is_scaled_by_available_cpu_share(monkeypatch):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("lic").configure_cert(tls)
    # The process gets 0.5 s of CPU in 2 s, a quarter of a core. The handshake costs 3 + 1 ms.
    for name, readings in {
        "perf_counter": [0.0, 2.0, 2.0],
        "process_time": [0.0, 0.5],
        "thread_time": [0.0, 0.003, 0.010, 0.011],
    }.items():
        monkeypatch.setattr(reconnect_estimate, name, iter(readings).__next__)
    assert reconnect_estimate.measure_handshake_s(tls) == pytest.approx(4 * 0.004)
    assert tls.session_stats()["accept_good"] == 1
