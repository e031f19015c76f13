"""What a server finds on its machine: settings, files, addresses, locks, its log."""
