"""A standby relays the requests of clients that cannot reach the master.

    client --long poll--> standby --etcd--> master, which decides, stores and logs as usual
    client <----signed--- standby <--etcd-- master

A relayed request remains a long poll at the standby, so a failover treats it like any other.

Why relaying is as safe as a direct request:

1. Only the master decides, and only in the term that the message names (`RelayChannel`).
2. Requests are idempotent. A copy that outlives its client's check-in meets a tombstone, which
   lasts far longer than a message is accepted.
3. Whenever a copy may have been executed unseen, the response says ``may_have_acted``, and a client
   that gives up checks the ID in (`RequestForwarder`).
4. ``waited_s`` omits the time in transit, so a lease expires early on the client, never late.
5. The client checks a response against the license of the server that signed it. A standby
   therefore signs only what the master's own license would have passed (`may_sign_for`).

    forwarder       the standby's side
    throttle        the standby's limits, which protect etcd and the master
    executor        the master's side
    denials         keeps a late copy of a denied checkout from being granted
    store_protocol  what both sides need from the store
"""
