"""``expired_certificate``: present an expired TLS certificate."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime

from fakeserver.faults.behavior import Behavior, Tls


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpiredCertificate:
    """Present an expired certificate.

    Requires a triad with ``tls=True``.
    """

    name: str = "expired_certificate"

    def behavior(self) -> Behavior:
        """Replace the certificate."""
        return Behavior(tls=Tls(not_after=datetime(2020, 1, 1, tzinfo=UTC)))
