"""Warnings about missing servers, clock skew and rollbacks."""
