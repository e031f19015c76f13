"""The names of `palserver.wire.codec` that users' faults import from here."""

from palserver.wire.codec import Refused, Reply, write_reply

__all__ = ["Refused", "Reply", "write_reply"]
