"""Alerts about the state of a triad.

Modules:
    alerts          messages about missing servers, blocked elections and data loss
    clock_exchange  sharing clock readings to detect skew
    rollback        detecting that all three machines were reverted to snapshots
    startup         keeping the normal symptoms of a starting triad out of the log
"""
