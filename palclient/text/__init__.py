"""Helpers for file parsers: text decoding, keys and certificates, and diagnostics."""
