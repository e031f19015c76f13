"""The state of a client's leases, and the policies that choose a lease's next step.

lease_table.py      owns every state change
lease_record.py     the state behind one lease
lease_states.py     the transition table
source_policy.py    license file, server, borrowed seat or trial
redirect_policy.py  when to switch to other servers
queue_policy.py     when a lost lease queues
"""
