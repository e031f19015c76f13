"""Master election and replication, without I/O.

Belongs here: elections, votes, replication, failure detection, what must be on disk before an
answer. Does not: seats and queues (`licensing`), timers and sockets (`runtime`).
"""
