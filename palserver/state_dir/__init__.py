"""The state directory and its password, clock, log and admin channel files."""
