"""Replication of the seat table through etcd, and each server's local copy."""
