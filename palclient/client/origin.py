"""What a lease remembers of its checkout, so that it can choose its source again."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from palclient.client.session import Session
from palclient.core.retry import RetryPolicy
from palclient.values import Value, field


class Sources(Value):
    """Where the checkouts of a client look for seats.

    Attributes:
        license_file: An absolute path, or None.
        trial_file: An absolute path, or None.
        keys: The keys of the publisher.
        search: The arguments with which ``find_servername`` finds the configuration.
        find_session: Given such arguments and a session of the client, reads the configuration, and
            returns the client's session for it. Raises ConfigError.
    """

    license_file: str | None
    trial_file: str | None
    keys: tuple[bytes, ...]
    search: Mapping[str, Any] = field(repr=False)
    find_session: Callable[[Mapping[str, Any], Session], Session] = field(repr=False)

    @property
    def has_files(self) -> bool:
        """Whether a checkout can succeed without a configuration."""
        return self.license_file is not None or self.trial_file is not None


class Origin:
    """The arguments of one checkout, and the session that has its lease now."""

    __slots__ = ("offline", "policy", "session", "sources", "timeout_s")

    def __init__(
        self,
        sources: Sources,
        session: Session,
        policy: RetryPolicy,
        offline: str,
        timeout_s: float,
    ) -> None:
        self.sources = sources
        self.session = session
        self.policy = policy
        self.offline = offline
        self.timeout_s = timeout_s
