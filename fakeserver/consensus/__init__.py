"""Master election and replication for the fake triad: a Raft-like protocol without I/O.

The master is Raft's leader. Two of the three nodes are a majority, so an operation is committed
once the master and one follower have stored it. Unlike etcd, this protocol lets the fake start
instantly, run on a virtual clock, and crash at named failpoints.

Each node sends regular heartbeats to the other two. The *failover time* is about four heartbeats.

- E1 Voting. The primary, or failing that the secondary, starts an election by requesting votes for
  a higher term. Each node votes once per term and persists its vote before sending it. A node
  refuses to vote if it has heard from a live master within the failover time.
- E2 No gaps. The master numbers its operations, so two seat tables are identical if they end with
  the same term and operation. A follower that misses an operation must copy the master's table
  before it counts toward the quorum again. The copy replaces the follower's own records.

  After starting, a node waits before it votes:

  - After an ordinary restart, it waits one failover time, since it doesn't remember the last
    master.
  - If it may have lost records, it waits one TTL plus the clock margin, so that those leases
    expire. The wait ends if a master synchronizes it with messages sent after the restart.
  - A new triad does not wait if all three nodes vote for the primary.

- E3 Recovery barrier. Before serving, a new master:

    1. Adopts the newest seat table, its own or a voter's, to obtain every confirmed grant. It gives
       up if the transfer stalls for one failover time.
    2. Commits an empty operation on a second node.
    3. Extends every lease by a full TTL.
    4. Starts a new range of a billion fencing tokens, so tokens increase even if records were lost.

- E4 Replicate before responding. The master only confirms a checkout or check-in after a second
  node has written it in the current term. Renewals are not replicated, which is why a new master
  extends the leases.
- E5 Master lease. An isolated master steps down before another can be elected. The master may serve
  for 95% of the failover time after *sending* a message that a follower acknowledges. Followers
  wait the full failover time before voting, which allows for 2% drift on each clock.
- E6 Handover. The master hands over when it is shut down, or when a returning primary has caught up
  and PRIMARY_IS_MASTER is set. The master stops accepting requests, sends its successor the
  remaining records, and votes for that node.
- E7 Persistence. A node writes its term and vote to a *ballot* file before acting on them, and
  flushes the file if ``state_dir`` is set. The seat table is a log that survives SIGKILL, but may
  lose records in a power failure.

  With ``fsync=True``, a node flushes the log before responding or saving its vote. The master sends
  records before flushing them, so that all nodes write in parallel. It processes acknowledgments
  after the flush.
- E8 Seats are records. A five-seat pool has exactly five slots for versioned records, so there is
  no counter to drift and no way to store a sixth seat.
- E9 Grants mode. By default, seats survive a failover. With ``grants="flexnet"``, a new master
  starts with an empty seat table.

Module map:

    state machine  replica (the entry point), states, durable_state
    elections      voting_rules, vote_exchange, handover
    replication    replication (recent operations), table_transfer (snapshots)
    peers          failure_detector, link_log
"""
