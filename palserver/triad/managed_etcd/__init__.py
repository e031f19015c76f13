"""The etcd member that palserver runs as a child process.

supervisor.py          start, monitor and restart the etcd process
etcd_log.py            read etcd's log, and diagnose the failures in it
membership.py          replace a lost member in a running cluster
leader_transfer.py     give up the leadership if the peers cannot connect
disk_monitor.py        warn about slow disks, and replace a leader that has one
flush_times.py         read a member's flush times from its metrics
divergence_monitor.py  compare the local member's data with its peers'
divergence.py          decide whether two members have diverged, without I/O
"""
