"""What the administrator gives a server: settings, licenses, options, keys, and its machine."""
