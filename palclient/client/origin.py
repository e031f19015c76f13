"""What a lease remembers of its checkout, and its move from one session to another."""

from __future__ import annotations

from collections.abc import Callable

from palclient.client.session import Session
from palclient.core.checkout import CheckoutResult
from palclient.core.lease_table import LeaseRecord
from palclient.core.retry import RetryPolicy
from palclient.errors import PalError
from palclient.events import Reacquired
from palclient.platforms.clock import monotonic
from palclient.values import Value


class Sources(Value):
    """Where the checkouts of a client look for seats, besides its servers.

    Attributes:
        license_file: An absolute path, or None.
        trial_file: An absolute path, or None.
        keys: The keys of the publisher.
    """

    license_file: str | None
    trial_file: str | None
    keys: tuple[bytes, ...]

    @property
    def has_files(self) -> bool:
        """Whether a checkout can succeed without a configuration."""
        return self.license_file is not None or self.trial_file is not None


class Origin:
    """The arguments of one checkout, and the session that has its lease now.

    ``successor_error`` is why the servers to which the settings lead now give the lease no seat,
    while its own servers do not answer; else None.
    """

    __slots__ = ("offline", "policy", "session", "sources", "successor_error", "timeout_s")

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
        self.successor_error: PalError | None = None

    def take_granted(
        self,
        record: LeaseRecord,
        target: Session,
        result: CheckoutResult,
        is_wanted: Callable[[], bool],
    ) -> bool:
        """Let the lease go on with seats that the servers of ``target`` have granted.

        Returns False, and changes nothing, if the lease was returned or ``is_wanted`` says no. That
        is called under the lock, so that two threads with a grant each do not both move the lease.
        """
        grant = result.grant
        with target.leases.lock:
            leases = self.session.leases
            if not (leases.has(record) and is_wanted()):
                return False
            same_seat = (grant.cluster, grant.seq) == (record.grant.cluster, record.grant.seq)
            former = leases.take_out(record, monotonic(), keeps_id=grant.id == record.grant.id)
            target.leases.hold_granted(record, grant, result.sent_at)
            self._enter(record, target)
        if former is not None:
            former.end()
        moved = Reacquired(lease_id=record.id, grant=grant, same_seat=same_seat)
        target.watch_moved(record.id, [moved])
        return True

    def hand_over(self, record: LeaseRecord, former: Session, target: Session) -> None:
        """Move the lease with its present source to ``target``, if ``former`` still has it."""
        with target.leases.lock:
            if former.leases.hand_over(record, target.leases, monotonic()):
                self._enter(record, target)
        target.watch_moved(record.id)

    def _enter(self, record: LeaseRecord, target: Session) -> None:
        former, self.session = self.session, target
        # The former table would not find a lease that was garbage-collected during its move, and
        # the new one would renew it for ever.
        if record.id in tuple(former.leases.dropped):
            target.leases.drop(record.id)
