"""Checks that run on license and options files before they take effect."""
