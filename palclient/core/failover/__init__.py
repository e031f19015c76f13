"""Find the master, with retry and failover.

`dispatch` sends a request to the known master. If that fails or is late, `server_selection` tries
the other servers. Only a response from a master of the newest known term is accepted.

Module map:

    entry points       dispatch (the fast path), server_selection (the search), address_search (one
                       host name with several addresses), routing (their context and results)
    cluster view       topology, batch_size, relay_probe, servername_check
    retry policy       retry
    search components  node_table, attempt_schedule, attempt_tracker (what may have been executed),
                       long_poll, relay, rollback, search_limits, failure_summary, attempt_log
"""
