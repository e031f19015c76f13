"""I/O for the node state machine: clock, disk, timers and commands.

This package executes the effects that `fakeserver.node` returns, and contains no policy.

Module map:

    process        main (the entry point), serve, commands, parent_link, signals
    execution      driver, node_runtime, peer_links, clock
    storage        storage, table_file, state_lines, compaction, migration
    configuration  license_source, authentication
    logs           journal, log_follower
"""
