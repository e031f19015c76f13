"""The usage history of all three servers, and its backup in etcd."""
