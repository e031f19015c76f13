"""The metrics of a node for Prometheus. No label has a name that a client chose."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily, Metric
from prometheus_client.registry import Collector

from palserver.node.node import ServerNode
from palserver.web.scheduler import RequestScheduler


class NodeMetricsCollector(Collector):
    """Reads the node at each scrape, on its event loop."""

    def __init__(self, node: ServerNode, scheduler: RequestScheduler) -> None:
        self._node, self._scheduler = node, scheduler

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics. Only a master has those of seats, so sums over a triad are right."""
        node, pools = self._node, self._node.pool_usage()
        for name, member, meaning in (
            ("issued", "total", "Seats that are licensed now."),
            ("used", "in_use", "Seats that are held, borrowed or lingering."),
            ("queued", "queued", "Checkouts in the wait queue."),
        ):
            counts = {pool["feature"]: pool[member] for pool in pools}
            yield _gauge_by_feature(f"palserver_seats_{name}", meaning, counts)
        denials = CounterMetricFamily(
            "palserver_denials", "Denied checkouts.", labels=["feature", "reason"]
        )
        # Prometheus sees an increase only in a series that it knew before.
        usual = {(feature, "seats-taken"): 0 for feature in node.files.features}
        for labels, denied in {**usual, **node.denial_counts}.items():
            denials.add_metric(labels, denied)
        yield denials
        yield CounterMetricFamily(
            "palserver_overloaded",
            "Requests refused for lack of time.",
            self._scheduler.rejected_count,
        )
        yield _gauge_by_feature(
            "palserver_license_expiry_timestamp_seconds",
            "When the next line of a feature ends, or the last one ended.",
            {
                feature: _next_expiry([line.until_s for line in lines], node.license_time_s())
                for feature, lines in node.files.lines.items()
            },
        )
        if node.files.tls:
            yield GaugeMetricFamily(
                "palserver_certificate_expiry_timestamp_seconds",
                "When the TLS certificate ends.",
                node.files.certificate_until_s,
            )
        yield GaugeMetricFamily("palserver_warnings", "Warnings in the status.", len(node.alerts()))
        yield GaugeMetricFamily("palserver_master", "1 while it is master.", int(bool(node.master)))
        about = {"role": node.files.role.value, "state": node.state()}
        yield InfoMetricFamily("palserver_role", "The role and state of this server.", about)


def _gauge_by_feature(name: str, meaning: str, values: Mapping[str, float]) -> Metric:
    gauge = GaugeMetricFamily(name, meaning, labels=["feature"])
    for feature, value in values.items():
        gauge.add_metric([feature], value)
    return gauge


def _next_expiry(ends: list[float], now_s: float) -> float:
    return min((end for end in ends if end > now_s), default=max(ends))
