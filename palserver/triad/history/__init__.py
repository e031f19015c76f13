"""The usage history of all three servers, and its backup in etcd.

backup.py      back up each server's history to etcd, and read the backups
collector.py   combine the servers' histories for a report
anonymizer.py  remove old names from the backups
"""
