"""The default ttl grows with the desktops, and is stored before a client hears it."""

import asyncio
import sqlite3
import ssl
from dataclasses import replace

import pytest
import trustme

from palserver.licensing.handlers import ttl_extension
from palserver.licensing.handlers.ttl_extension import MAX_EXTENSIONS_PER_REQUEST
from palserver.model.requests import ClientCall, Renew, Usage
from palserver.model.seats import SeatRecord
from palserver.node.adaptive_ttl import AdaptiveLeaseTtl
from palserver.web import reconnect_estimate
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness
from tests.support.simulated.server import SimulatedServer

CAMPUS_S = 50_000 * 0.00078
"""The handshakes of a campus with an ECDSA certificate, for which the ttl is 360 s."""


@pytest.fixture
def site(tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 300 BORROW", ttl_s=None) as site:
        yield site.start()


def grow(site, handshakes_s=CAMPUS_S):
    site.node.adaptive_ttl.update(handshakes_s, ttl_s=site.node.config.ttl_s, failover_s=0.0)
    site.advance(0.25)


def renewed_for(site, *ids):
    site.renew(*ids)
    return [site.last_response["results"][each].get("ttl_s") for each in ids]


@pytest.mark.parametrize(
    "handshakes_s, ttl_s, is_given, grown_s, warning",
    [
        (0, 120, False, 0, ""),
        (4_000 * 0.002, 120, False, 0, ""),
        (CAMPUS_S, 120, False, 360, ""),
        (74, 120, False, 600, ""),  # the basis of the limits in capacity.md
        (75, 120, False, 600, "A TTL of 600 s is too short"),
        (CAMPUS_S, 700, False, 0, ""),
        (0, 1, True, 0, ""),
        (CAMPUS_S, 120, True, 0, "Remove --ttl, or set it to 360."),
        (CAMPUS_S, 330, True, 0, ""),
        (3 * CAMPUS_S, 120, True, 0, "set --ttl 960."),
    ],
)
def test_the_ttl_and_its_warning(handshakes_s, ttl_s, is_given, grown_s, warning):
    growing = AdaptiveLeaseTtl(fixed=is_given)
    growing.update(handshakes_s, ttl_s=ttl_s, failover_s=6.5)
    assert growing.extended_ttl_s == grown_s
    assert [warning in each.text for each in growing.alerts] == [True] * bool(warning)


def test_a_given_ttl_stays_and_gets_a_warning(tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 3", ttl_s=120.0) as site:
        site.start().checkout("a")
        grow(site)
        assert renewed_for(site, "a") == [120]
        assert "--ttl 120 is too short" in site.warnings("ttl")[0]


def test_held_and_new_leases_get_it_and_a_restart_waits_for_it(site):
    site.checkout("held", count=3)
    digests = site.node.digests
    grow(site)
    assert renewed_for(site, "held") == [360]
    site.checkout("new")
    assert site.last_response["ttl_s"] == 360
    assert site.last_response["renew_s"] == 120
    site.run(site.admin.execute("reread", {}))
    assert site.node.digests == digests
    site.stop()
    site.start().advance(360)
    assert site.seats_in_use() == 4
    site.advance(10)
    assert site.seats_in_use() == 0
    assert sum(site.seat_hours_by_day().values()) * 3600 == pytest.approx(4 * 370, abs=5)


def test_a_lease_keeps_it_when_the_site_shrinks(site):
    grow(site)
    site.checkout("old")
    grow(site, 0)
    site.checkout("new")
    assert renewed_for(site, "old", "new") == [360, 120]


def test_a_ttl_that_a_client_asked_for_is_not_exceeded_also_after_a_restart(site):
    for asked in (30, 120, 200, 1000):
        site.checkout(f"asks {asked}", ttl_s=float(asked))
    site.stop()
    grow(site.start())
    assert renewed_for(site, "asks 30", "asks 120", "asks 200", "asks 1000") == [30, 120, 200, 360]
    site.checkout("later", ttl_s=120.0)
    assert site.last_response["ttl_s"] == 120
    site.request(Usage())
    assert "_ttl" not in str(site.last_response)


def test_a_short_ttl_without_a_note_of_who_asked_for_it_stays(site):
    """Such a record is what 0.3.0 stores for a client with its own ttl."""
    site.stop()
    site.settings = replace(site.settings, ttl=30.0)
    site.start().checkout("a")
    site.stop()
    site.settings = replace(site.settings, ttl=None)
    grow(site.start())
    assert renewed_for(site, "a") == [30]


def test_a_repeated_renewal_does_not_hear_it_before_it_is_stored(site):
    site.checkout("a")
    grow(site)

    async def renew_twice():
        answers = [site.node.handle_call(ClientCall(request=Renew(ids=("a",)))) for _ in range(2)]
        assert not any(each.done() for each in answers)
        return [(await each).body["results"]["a"]["ttl_s"] for each in answers]

    assert site.run(renew_twice()) == [360, 360]


def test_a_loan_is_not_kept_for_longer(site):
    grow(site)
    assert site.checkout("loan", for_s=3600.0) == 201
    assert renewed_for(site, "loan") == [None]
    site.stop()
    site.start().advance(3600 + 130)
    assert site.seats_in_use() == 0


def test_no_client_hears_it_while_the_disk_is_full(site):
    def refuse(*_):
        raise sqlite3.OperationalError("database or disk is full")

    site.checkout("a")
    grow(site)
    site.node.store._database.write = site.node.store._database.begin_term = refuse
    assert site.request(Renew(ids=("a",))) == "electing"
    for _ in range(3):
        site.advance(0.25)
    assert site.health() == "read_only"
    assert renewed_for(site, "a") == [120]


def test_many_leases_of_one_client_follow_in_several_writes(site):
    ids = [f"lease {number}" for number in range(MAX_EXTENSIONS_PER_REQUEST + 5)]
    for each in ids:
        site.checkout(each)
    grow(site)
    assert renewed_for(site, *ids).count(360) == MAX_EXTENSIONS_PER_REQUEST
    assert set(renewed_for(site, *ids)) == {360}


def test_leases_with_many_seats_follow_in_several_writes(site, monkeypatch):
    monkeypatch.setattr(ttl_extension, "MAX_SEATS_PER_CHECKOUT", 5)
    for each in "ab":
        site.checkout(each, count=5)
    grow(site)
    assert renewed_for(site, "a", "b") == [360, 120]
    assert renewed_for(site, "a", "b") == [360, 360]


def test_a_lease_that_has_outlived_its_license_ends_instead():
    master = DispatcherHarness("FEATURE A acme 1.0 1-jan-2030 1", ttl_s=9 * DAY_S, grace_s=60.0)
    assert master.checkout("a") == 201
    master.advance(5 * DAY_S)
    assert master.table.first_seat("a")
    master.service.state.extended_ttl_s = 10 * DAY_S
    decision = master.service.handle_request(Renew(ids=("a",)), waited_s=0.0, now=master.now)
    assert [each.grant for each in decision.records if isinstance(each, SeatRecord)] == [None]


def test_it_waits_while_the_store_is_behind(site, monkeypatch):
    site.checkout("a")
    grow(site)
    with monkeypatch.context() as patch:
        patch.setattr("palserver.licensing.handlers.renewals.MAX_PENDING_RECORDS", 0)
        assert renewed_for(site, "a") == [120]
    assert renewed_for(site, "a") == [360]


def test_handshakes_are_measured_only_for_many_desktops_with_tls(monkeypatch):
    tls, measured = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    monkeypatch.setattr(
        reconnect_estimate, "measure_handshake_s", lambda tls: measured.append(tls) or 0.004
    )

    async def follow(*steps):
        desktops = reconnect_estimate.ReconnectTimeEstimator()
        return [await desktops.estimate_s(*step) for step in steps]

    assert asyncio.run(follow((199, tls), (1000, None))) == [0, 0]
    assert asyncio.run(follow((1000, tls), (2000, tls), (1999, tls))) == [4, 8, 8]
    assert measured == [tls]


def test_a_server_with_a_part_of_a_core_counts_its_handshakes_as_slower(monkeypatch):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("lic").configure_cert(tls)
    for name, readings in {
        "perf_counter": [0.0, 2.0, 2.0],
        "process_time": [0.0, 0.5],
        "thread_time": [0.0, 0.003, 0.010, 0.011],
    }.items():
        monkeypatch.setattr(reconnect_estimate, name, iter(readings).__next__)
    assert reconnect_estimate.measure_handshake_s(tls) == pytest.approx(4 * 0.004)
    assert tls.session_stats()["accept_good"] == 1
