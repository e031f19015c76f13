"""Load profiles of the chaos clients: competition for few seats, or frequent short leases."""

from __future__ import annotations

import os
from dataclasses import dataclass

from palserver.model.timing import failover_s

HEARTBEAT_S = 0.2  # twice the default: a busy machine delays a process by tens of milliseconds
ELECTION_S = failover_s(HEARTBEAT_S)
SAMPLE_INTERVAL_S = 0.1
RACE_SEATS = 3
WIDE_SEATS = 50
CROWD_SEATS = 140
PAIR_SEATS = 2  # no client queues for these, so their history must be linearizable
# Long enough to hide a failover from callers. Slower triads set the environment variable.
CHECKOUT_TIMEOUT_S = float(os.environ.get("CHAOS_PATIENT_S", ELECTION_S + 2.0))


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadProfile:
    """The parameters of one checkout loop in a client."""

    feature: str
    timeout_s: float
    wait_s: float
    hold_s: tuple[float, float]
    pause_s: float


# The pauses limit the check-in rate. The triad remembers each checked-in ID for a minute, and an
# election transfers all of them. At 100 check-ins per second, that exceeds the failover time.
RACE = LoadProfile(
    feature="RACE", timeout_s=CHECKOUT_TIMEOUT_S, wait_s=1.0, hold_s=(0.2, 2.5), pause_s=0.02
)
WIDE = LoadProfile(
    feature="WIDE", timeout_s=CHECKOUT_TIMEOUT_S, wait_s=0.0, hold_s=(0.0, 0.0), pause_s=0.2
)
PAIR = LoadProfile(
    feature="PAIR", timeout_s=CHECKOUT_TIMEOUT_S, wait_s=0.0, hold_s=(0.0, 0.3), pause_s=0.2
)
# Used by each of the soak test's 200 clients, on a slower triad.
CROWD = LoadProfile(feature="CROWD", timeout_s=12.0, wait_s=2.0, hold_s=(1.0, 6.0), pause_s=1.0)
PROFILES = (RACE, WIDE, PAIR)
FEATURES = {"RACE": RACE_SEATS, "WIDE": WIDE_SEATS, "PAIR": PAIR_SEATS, "CROWD": CROWD_SEATS}
