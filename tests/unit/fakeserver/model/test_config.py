"""Node settings and listen addresses."""

from __future__ import annotations

import json
from dataclasses import asdict

import pytest

from fakeserver.model.config import NodeSettings, check_loopback
from fakeserver.model.timing import check_ttl, default_ttl_s
from palserver.model.addresses import format_server_name
from palserver.model.timing import failover_s

SETTINGS = NodeSettings(
    role="secondary",
    triad=(("127.0.0.1", 27000), ("127.0.0.1", 27001), ("::1", 27002)),
    cluster="c1",
    features={"X": 5},
    heartbeat_s=0.1,
    ttl_s=2.0,
    primary_is_master=True,
    folder="/somewhere",
    fsync=False,
    software="fakeserver/1",
)


@pytest.mark.parametrize("interval_s", [1.0, 2.0, 10.0, 20.0, 120.0])
def test_license_heartbeat_interval_sets_failover_time(interval_s: float) -> None:
    """FLEXnet's timeout for an interval of n seconds is 3n + (n - 1) seconds (T10)."""
    assert failover_s(interval_s, interval_s) == 3 * interval_s + (interval_s - 1)
    # The fake triad scales this to its actual heartbeat, here 0.1 s.
    settings = NodeSettings(**{**asdict(SETTINGS), "interval_s": interval_s})
    assert settings.failover_s == failover_s(0.1, interval_s)
    # This raises if the default TTL is too short for that failover time.
    check_ttl(default_ttl_s(0.1, interval_s), 0.1, interval_s)


@pytest.mark.parametrize("host", ["127.0.0.1", "127.8.9.10", "::1"])
def test_check_loopback_accepts_loopback_addresses(host: str) -> None:
    check_loopback(host)


@pytest.mark.parametrize(
    "host",
    ["192.0.2.1", "0.0.0.0", "::", "lic1", "localhost", ""],  # noqa: S104
)
def test_check_loopback_rejects_other_addresses_and_hostnames(host: str) -> None:
    """The fake does not authenticate clients, and even ``localhost`` may resolve elsewhere."""
    with pytest.raises(ValueError, match="must listen on a loopback address"):
        check_loopback(host)


def test_node_settings_round_trip_through_json() -> None:
    assert NodeSettings.from_json(json.loads(json.dumps(SETTINGS.to_json()))) == SETTINGS


def test_triad_addresses_are_formatted_as_port_at_host() -> None:
    assert [format_server_name(address) for address in SETTINGS.triad] == [
        "27000@127.0.0.1",
        "27001@127.0.0.1",
        "27002@[::1]",
    ]
    # These are the secondary's settings.
    assert SETTINGS.address == ("127.0.0.1", 27001)
