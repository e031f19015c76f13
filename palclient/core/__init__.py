"""Server selection, response handling, renewal scheduling and lease state.

Pure functions and flows, which take clock readings, random numbers and replies as arguments.
No sockets, files, threads, clocks or logs; `tests/project/test_architecture.py` checks this.

Why a lease is never valid after its master has freed the seat:

1. Its time counts from the *sending* of the last request that a master confirmed, and is shortened
   for clocks that run at different speeds (`lease_timing.valid_until`). The master starts
   its own count later, when the request arrives.
2. Validity is computed from the clock when it is read (`LeaseRecord.is_valid`), so it is right
   even if no thread has run.
3. Only the answer of a master of the newest known term counts (`topology.is_current`). A deposed
   master cannot extend a lease. The known term falls only after a confirmed `rollback`.
4. A repeated request has the same id, so it takes no second seat. A returned id is never used
   again, since a late copy of its return would free the new seat (`LeaseTable._give_back`).
5. Only `LeaseTable` changes a lease, under one lock, and by the transitions in `lease_states`.

Where to change what:

    flows             flow (the contract with the runners), checkout, renewal, reports, ttl_check
    the leases        lease_table, lease_record, lease_states, lease_timing,
                      source_choice (the order of license file, servers, loan and trial)
    finding a master  routing (the usual case), server_selection (the search), schedule, parking,
                      retry, attempt_log, topology (what is known), rollback, batch_size, identity
    the wire          protocol, json_fields, borrowing (loans and their files), signatures,
                      status_request, gateways
    errors            error_messages
"""
