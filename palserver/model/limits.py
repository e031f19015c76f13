"""The limits on what a server accepts from its clients.

They are those of docs/reference/protocol.md, unless they are marked as our choice.
"""

from __future__ import annotations

MAX_IDS_PER_REQUEST = 1_000
"""Ids in one renewal or return."""

MAX_SEATS_PER_CHECKOUT = 10_000
"""Our choice: seats of one checkout. The master serves nobody else while it makes their records."""

MAX_LONG_POLL_S = 30
"""The longest `Prefer: wait`, in seconds."""

MAX_JSON_INTEGER = 2**53
"""The largest integer. Beyond it JSON readers differ."""

MAX_NAME_LENGTH = 100
"""Our choice: characters in the name of a feature, and in a version."""

MAX_TEXT_LENGTH = 256
"""Our choice: characters in a nonce, and in each text of a holder."""
