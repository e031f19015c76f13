"""This machine's SERVER line, listening addresses and license lock."""
