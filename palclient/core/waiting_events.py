"""Attach a message key to `Waiting` events, without adding a public field.

The key selects the dialog's text, because ``reason`` does not say whether the pool is full.
"""

from __future__ import annotations

from palclient.events import Waiting
from palclient.values import replace


def attach_message_key(event: Waiting, message_key: str) -> Waiting:
    """Store the key in a newly created event, and return that event."""
    object.__setattr__(event, "_message_key", message_key)
    return event


def get_message_key(event: Waiting) -> str:
    """Return the event's key in ``DENIALS``, or an empty string if the cause is unknown."""
    return getattr(event, "_message_key", event.reason)


def copy_for_lease(event: Waiting, lease_id: str) -> Waiting:
    """Return the event with another lease ID. Unlike `replace`, this keeps the key."""
    return attach_message_key(replace(event, lease_id=lease_id), get_message_key(event))
