"""The messages with which a standby relays requests to the master; see `palserver.triad.relay`.

channel      batches of messages between two servers, through etcd
messages     their format, and the proof of an access key
failure_log  why relays fail, at most once a minute for each cause
"""
