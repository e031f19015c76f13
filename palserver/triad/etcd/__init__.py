"""The etcd client, with health checks and the members' configuration and certificates.

client.py            transactions, reads and watches, with failover between members
gateway.py           the HTTP transport for etcd's JSON gateway
background_loop.py   restart a background job, such as a watch, after etcd errors
health.py            diagnose etcd problems, and reclaim space when it is full
advice.py            fixes to suggest when etcd is unavailable
versions.py          version compatibility and upgrade advice
tls_probe.py         diagnose certificate mismatches between members
ca_monitor.py        warn before the CA that verifies etcd expires
member_config.py     the members' names, ports and settings
certificates.py      generate a CA and member certificates as files
key_certificates.py  derive member certificates from the servers' signing keys
"""
