"""The node state machine, which turns events into effects without I/O.

Belongs here: what joins `consensus` and `licensing` into one state machine.
Does not: carrying out effects (`runtime`).
"""
