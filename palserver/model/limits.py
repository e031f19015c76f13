"""Limits on client input.

They come from docs/reference/protocol.md, unless marked as implementation limits.
"""

from __future__ import annotations

MAX_IDS_PER_REQUEST = 1_000
"""Applies to renewals and check-ins."""

MAX_SEATS_PER_CHECKOUT = 10_000
"""Implementation limit: creating the seat records blocks all other requests."""

MAX_LONG_POLL_S = 30
"""The maximum value of ``Prefer: wait``."""

MAX_JSON_INTEGER = 2**53
"""JSON parsers handle larger integers inconsistently."""

MAX_NAME_LENGTH = 100
"""Implementation limit for feature names and versions, in characters."""

MAX_TEXT_LENGTH = 256
"""Implementation limit for nonces and holder fields, in characters."""
