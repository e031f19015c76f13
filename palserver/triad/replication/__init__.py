"""Replication of the seat table through etcd.

Modules:
    replica     loading and watching the table, fenced writes, and repair after data loss
    rows        the table's encoding in etcd, and merging two tables
    lineage     write IDs and term history, which reveal lost writes
    local_copy  each server's on-disk copy, ``triad.db``
    migration   moving seats between a standalone server and a triad
"""
