"""The etcd member that palserver runs as a child process."""
