"""The state folder and its small files: the password, the clock, the log, the admin channel."""
