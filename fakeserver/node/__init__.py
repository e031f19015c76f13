"""The node state machine, which turns events into effects without I/O.

It combines `fakeserver.consensus` with `palserver.licensing`. `fakeserver.runtime` does the I/O.

Module map:

    node              the state machine
    pending           responses that are waiting for replication
    inactive          the stand-in for a suspended node
    expired_features  checkout denials for the ``expire`` fault

A node exits if the other two have elected a master under a different cluster ID, because its state
files must belong to another triad.
"""
