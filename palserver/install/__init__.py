"""Support for installing palserver as a service.

Modules:
    account  the Linux service account and its file permissions
    program  the palserver command line and the etcd executable
    systemd  generating, installing and removing the unit
"""
