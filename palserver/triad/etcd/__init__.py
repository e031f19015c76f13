"""The etcd client, with health checks and the members' configuration and certificates."""
