"""Three license servers that elect a master and share their seat table through etcd."""
