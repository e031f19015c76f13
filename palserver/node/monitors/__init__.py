"""Monitors that warn about configuration changes and previous servers."""
