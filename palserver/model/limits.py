"""The limits on what a server accepts from its clients.

They are those of docs/reference/protocol.md, unless they are marked as our choice.
"""

from __future__ import annotations

IDS_LIMIT = 1_000
"""Ids in one renewal or return."""

SEATS_LIMIT = 10_000
"""Our choice: seats of one checkout. The master serves nobody else while it makes their records."""

PARK_LIMIT_S = 30
"""The longest `Prefer: wait`, in seconds."""

NUMBER_LIMIT = 2**53
"""The largest integer. Beyond it JSON readers differ."""

NAME_LIMIT = 100
"""Our choice: characters in the name of a feature, and in a version."""

TEXT_LIMIT = 256
"""Our choice: characters in a nonce, and in each text of a holder."""
