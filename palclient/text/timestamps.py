"""Format times for messages."""

from __future__ import annotations

from datetime import UTC, datetime


def format_utc(timestamp: float) -> str:
    """Format a Unix time to the minute, such as ``2030-01-31 14:05 UTC``."""
    return datetime.fromtimestamp(timestamp, UTC).strftime("%Y-%m-%d %H:%M UTC")
