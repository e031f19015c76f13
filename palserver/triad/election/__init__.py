"""Master election: the etcd session, the running servers and split-brain protection."""
