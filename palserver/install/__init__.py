"""Service installation: the account, command line and systemd unit."""
