"""Which warnings a triad shows for missing servers, blocked elections and data loss."""

import pytest

from palserver.triad.election.missing_servers import MissingServerProber
from palserver.triad.monitoring.alerts import (
    ALERT_RETENTION_S,
    data_loss_alerts,
    explain_blocked_election,
    membership_alerts,
)
from tests.support.simulated.election import cluster_state, server_info, table_lineage

A, B, C = map(server_info, "abc")
NAMES = {info.server: info.name for info in (A, B, C)}
NOW_S = 10 * ALERT_RETENTION_S


@pytest.fixture
def prober():
    prober = MissingServerProber()
    prober.has_probed = True
    prober.is_running = {"c": False}
    return prober


def alerts_without_tertiary(prober, *, master="a", ever_joined="abc"):
    cluster = cluster_state(A, B, master=master, ever_joined=ever_joined, lineage=table_lineage(1))
    return list(membership_alerts(cluster, NAMES, prober, NOW_S))


def test_pending_repair_is_reported():
    cluster = cluster_state(A, server_info("b", brings=[1, 0]))
    [warning] = data_loss_alerts(cluster, cluster.lineage.meta, NOW_S)
    assert "recovering" in warning


@pytest.mark.parametrize("age_s, count", [(ALERT_RETENTION_S - 1, 1), (ALERT_RETENTION_S + 1, 0)])
def test_repair_and_merge_are_reported_for_limited_time(prober, age_s, count):
    repaired = table_lineage(1, repaired_s=NOW_S - age_s)
    assert len([*data_loss_alerts(cluster_state(A), repaired.meta, NOW_S)]) == count
    merged = cluster_state(A, B, C, lineage=table_lineage(1, merged_s=NOW_S - age_s))
    assert len([*membership_alerts(merged, NAMES, prober, NOW_S)]) == count


@pytest.mark.parametrize(
    "summaries, evidence", [({"c": "its URL"}, "its URL"), ({}, "another server")]
)
def test_new_triad_names_awaited_server_and_its_evidence(prober, summaries, evidence):
    prober.response_summaries = summaries
    cluster = cluster_state(A, server_info("b", awaits=["c"]))
    [warning] = membership_alerts(cluster, NAMES, prober, NOW_S)
    assert warning == explain_blocked_election(cluster, NAMES, prober)
    assert C.name in warning
    assert evidence in warning


@pytest.mark.parametrize(
    "suspended, unrelated, cause, advice",
    [
        ("", "", "cannot reach etcd", "Start that server, or check its warnings if it is running"),
        ("", "c", "unrelated", "Start"),
        ("c", "", "different license", "Reinstall"),
    ],
)
def test_missing_server_warning_follows_probe_result(prober, suspended, unrelated, cause, advice):
    prober.suspended_standalone = set(suspended)
    prober.unrelated = set(unrelated)
    [warning] = alerts_without_tertiary(prober, master="")
    assert C.name in warning
    assert cause in warning
    assert advice in warning


def test_server_whose_etcd_lease_lapsed_is_not_reported_as_down(prober):
    prober.is_running = {}  # The last round of probes began before the lapse.
    assert alerts_without_tertiary(prober) == []
    prober.is_running = {"c": True}
    [warning] = alerts_without_tertiary(prober)
    assert warning == f"{C.name} is running, but cannot reach etcd. Check its warnings."


def test_only_server_that_never_joined_is_reported_before_first_probe():
    assert alerts_without_tertiary(MissingServerProber()) == []
    [warning] = alerts_without_tertiary(MissingServerProber(), ever_joined="ab")
    assert "never joined" in warning


@pytest.mark.parametrize("master, keyword", [("a", "granted twice"), ("", "suspended")])
def test_standalone_member_is_reported_once(prober, master, keyword):
    prober.serving_standalone = {"c"}
    prober.standalone_tracker.update({"c": C.name}, 0)
    [warning] = alerts_without_tertiary(prober, master=master)
    assert keyword in warning
