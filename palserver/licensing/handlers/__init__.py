"""Handlers for checkout, renewal, check-in and usage requests."""
