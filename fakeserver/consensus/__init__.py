"""Master election and replication for the fake triad: a Raft-like protocol without I/O.

The master is Raft's leader. Two of the three nodes are a majority, so an operation is committed
once the master and one follower have stored it. The rules (E1 to E9) are defined in
docs/project/fake-triad-internals.md.

Module map:

    state machine  replica (the entry point), states, durable_state
    elections      voting_rules, vote_exchange, handover
    replication    replication (recent operations), table_transfer (snapshots)
    peers          failure_detector, link_log
"""
