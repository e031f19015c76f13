"""Re-exports parts of `palserver.wire.codec` for custom faults."""

from palserver.wire.codec import Refused, Reply, write_reply

__all__ = ["Refused", "Reply", "write_reply"]
