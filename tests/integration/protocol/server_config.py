"""The license and options of the servers under test."""

TTL_S = 90

FEATURES = {
    "F": "permanent 3 BORROW=24",
    "RULED": "permanent 3",
    "CLOSED": "permanent 1",
    "OLD": "1-jan-2020 1",
    "LATER": "permanent 1 START=1-jan-2090",
    "MANY": "permanent 2000",
    "RISK_IND80": "permanent 50",
}
"""The end of each FEATURE line, after the version 1.0."""

OPTIONS = """\
EXCLUDE RULED USER eve
MAX 0 RULED USER paused
RESERVE 2 RULED USER boss
INCLUDE CLOSED USER boss
BORROW_LOWWATER F 2
"""
