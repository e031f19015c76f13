"""The checks that no running triad can fail: clocks, settings, lease times, signatures."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from palclient import Check, NodeStatus, Verdict, find_servername
from palclient.diagnosis.checks import CHECKS, run_checks
from palclient.diagnosis.data import DiagnosticData
from palclient.models import ROLES, FeatureUsage, Grant, TriadStatus
from palclient.values import replace

NOW = datetime(2026, 12, 17, 12, tzinfo=UTC)
CONFIG = find_servername(servers="1@a,2@b,3@c")
NODES = tuple(
    NodeStatus(
        endpoint=endpoint,
        state="standby" if role is not ROLES[0] else "master",
        role=role,
        cluster="one",
        term=7,
        quorum=True,
        master=ROLES[0],
        triad=("1@a", "2@b", "3@c"),
        heartbeat_interval_s=20.0,
        failover_s=79.0,
        software="server/1",
        server_time=NOW.isoformat(),
    )
    for endpoint, role in zip(CONFIG.servername.endpoints, ROLES, strict=True)
)
GRANT = Grant(
    id="1",
    feature="X",
    version="0",
    count=1,
    seq=1,
    ttl_s=180.0,
    renew_s=60.0,
    granted_at="",
    nonce="",
    node="1@a",
    role=ROLES[0],
    cluster="one",
    term=7,
)


def facts(nodes: tuple[NodeStatus, ...] = NODES, **more: object) -> DiagnosticData:
    """Return the facts of a healthy triad, but for these."""
    status = TriadStatus(nodes=nodes, master=nodes[0])
    healthy = DiagnosticData(at=NOW, config=CONFIG, status=status, grant=GRANT, is_complete=True)
    return replace(healthy, **more)


def changed(index: int, **more: object) -> tuple[NodeStatus, ...]:
    """Return the nodes with another one in this place."""
    return tuple(
        replace(node, **more) if number == index else node for number, node in enumerate(NODES)
    )


def late(node: NodeStatus, **by: float) -> NodeStatus:
    """Return the node with another clock."""
    return replace(node, server_time=(NOW + timedelta(**by)).isoformat())


def found(given: DiagnosticData) -> list[Check]:
    """Return the checks that are neither ok nor skipped."""
    good = {Verdict.OK, Verdict.SKIPPED}
    return [check for check in run_checks(given) if check.verdict not in good]


def pool(feature: str, total: int, in_use: int, expires: str = "permanent") -> FeatureUsage:
    """Return a pool."""
    return FeatureUsage(
        feature=feature,
        total=total,
        in_use=in_use,
        reserved=0,
        queued=0,
        holders=(),
        expires=expires,
    )


def test_a_healthy_triad_passes() -> None:
    """The facts that the other tests change."""
    assert found(facts()) == []


@pytest.mark.parametrize(
    "given, code, reason, words",
    [
        (
            facts((NODES[0], late(NODES[1], days=-2), NODES[2])),
            "PAL-D13",
            "server-clock",
            "2@b is 2 days behind this computer",
        ),
        (
            facts((NODES[0], late(NODES[1], seconds=30), late(NODES[2], seconds=306))),
            "PAL-D13",
            "server-clock",
            "3@c is 5.1 min ahead of this computer",
        ),
        (
            facts(tuple(late(node, hours=1) for node in NODES)),
            "PAL-D13",
            "own-clock",
            "This computer is 1 h behind all servers",
        ),
        (
            facts(changed(2, heartbeat_interval_s=30.0)),
            "PAL-D10",
            "settings",
            "HEARTBEAT_INTERVAL: 20 at 1@a, 20 at 2@b, 30 at 3@c",
        ),
        (
            facts(changed(2, triad=("1@a", "3@c", "2@b"))),
            "PAL-D10",
            "settings",
            "server names: 1@a,2@b,3@c at 1@a",
        ),
        (facts(changed(1, software="server/2")), "PAL-D10", "versions", "server/2 at 2@b"),
        (
            facts(grant=replace(GRANT, ttl_s=100.0)),
            "PAL-D16",
            "short",
            "100 s, and a failover takes up to 79 s; the TTL must be",
        ),
        (
            facts(
                changed(1, state="unreachable", outcome="not signed", detail="no key"),
                is_signed=True,
            ),
            "PAL-D07",
            "not-signed",
            "2@b: no key",
        ),
        (facts(usage=(pool("X", 2, 2), pool("Y", 2, 0))), "PAL-D14", "some-full", "X: 2 of 2"),
        (facts(usage=(pool("X", 2, 0, "2026-12-16"),)), "PAL-D14", "expired", "on 2026-12-16"),
        (facts(feature="Z", usage=(pool("X", 2, 0),)), "PAL-D14", "unknown", "Available: X"),
        (facts(changed(2, state="starting")), "PAL-D11", "not-ready", "3@c: starting"),
    ],
)
def test_each_finding_has_its_words(
    given: DiagnosticData, code: str, reason: str, words: str
) -> None:
    """What was found, and advice."""
    (check,) = found(given)
    assert check.code == code
    assert check.reason == reason
    assert words in check.found
    assert check.advice


def test_failures_come_before_warnings_in_one_check() -> None:
    """The reason of a check is the worst."""
    usage = (pool("X", 2, 2, "2026-12-16"), pool("Y", 2, 0))
    (check,) = found(facts(usage=usage))
    assert check.verdict == Verdict.FAILURE
    assert check.reason == "expired"
    assert check.found == "X: expired on 2026-12-16\nX: 2 of 2 seats in use"


def test_a_diverged_etcd_is_the_first_failure() -> None:
    """It is the cause of two masters, whose usual advice would not help."""
    warnings = (("etcd-diverged", "etcd has diverged."),)
    check, *_ = found(facts(changed(1, state="master", warnings=warnings)))
    assert check.verdict == Verdict.FAILURE
    assert check.reason == "etcd-diverged"
    assert check.found == "2@b: etcd has diverged."
    assert "rebuild etcd" in check.advice


def test_codes_are_in_order() -> None:
    """The codes are stable: new checks get new numbers, and the order is that of the causes."""
    codes = [kind.code for kind, _ in CHECKS]
    assert codes == sorted(set(codes))


@pytest.mark.parametrize("proxy, has_remark", [("none", False), ("http://gate:3128", True)])
def test_through_a_proxy_an_open_port_may_be_that_of_the_proxy(proxy, has_remark):
    config = find_servername(servers="1@a,2@b,3@c", proxy=proxy)
    (ports,) = (each for each in run_checks(facts(config=config)) if each.code == "PAL-D04")
    assert ports.verdict is Verdict.OK
    assert ("proxy" in ports.found) == has_remark


def test_a_configuration_that_is_not_read_in_time_blames_its_drive():
    check = found(DiagnosticData(at=NOW))[0]
    assert check.code == "PAL-D01"
    assert check.verdict == Verdict.FAILURE
    assert "could not be read in time. Check the drive" in check.found
    assert "SERVERNAME" not in check.advice
