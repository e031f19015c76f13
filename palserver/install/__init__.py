"""Install the server as a service: its account, its command line and its systemd unit."""
