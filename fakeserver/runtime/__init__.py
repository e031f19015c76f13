"""I/O for the node state machine: clock, disk, timers and commands.

Belongs here: executing the effects that `node` returns.
Does not: policy of any kind.
"""
