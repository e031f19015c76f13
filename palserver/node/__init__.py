"""The running server, which processes requests in order, commits in batches, then responds.

    request -> LicenseServerNode -> MasterRequestProcessor
                   |            1. LicenseRequestDispatcher decides, using the in-memory seat table
                   |            2. SeatStore.write commits a batch of decisions
                   |            3. responses are sent, if this server is still master
                   '-> if not master: redirect the client, or wait for an election

Standalone servers and triads run the same code; only the `SeatStore` differs. A *term* is one
uninterrupted period as master. `palserver.triad` explains why no seat is ever granted twice.

    node.py               state that outlives a term: status, alerts and periodic tasks
    master.py             one term: when decisions are committed and responses are sent
    configuration.py      derive the runtime configuration from the settings and files
    license_switch.py     select another day's license lines off the event loop
    automatic_renewal.py  apply a renewal on disk when a feature has no valid line
    admin_commands.py     admin commands, such as reread and remove
    reread_errors.py      a reread that needs ``--force``, or that only some servers applied
    admission.py          the rate limits of relayed requests
    audit.py              record those commands in the event log
    adaptive_ttl.py       extend the TTL when there are many TLS clients
    plaintext_clients.py  the ``--allow-plain`` warning
    monitors/             warnings about configuration changes and previous servers

An `Alert` is a warning that lasts as long as its cause. `LicenseServerNode.alerts` collects them
for the status response, the log and the console. Other code adds its own to
`LicenseServerNode.alerts_by_source`.
"""
