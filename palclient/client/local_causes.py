"""Add to an error what no server knows: the files of this computer, the seats of this process."""

from __future__ import annotations

from palclient.config import Config, find_site_config
from palclient.core.error_messages import ADVICE
from palclient.core.lease_record import LeaseRecord
from palclient.core.lease_table import LeaseTable
from palclient.errors import SeatsTaken, TriadUnavailable
from palclient.platforms.clock import monotonic
from palclient.runtime.process_exit import list_seat_owners


def name_site_servers(error: TriadUnavailable, config: Config) -> None:
    """Name the site's SERVERNAME, if the user's own file hides it. Reads the site's file."""
    if (site := find_site_config(config)) is not None:
        error._site_servername = str(site.servername)  # noqa: SLF001
        error.advice = (
            f"The site's file {site.path} sets SERVERNAME={site.servername}, but this user's own"
            f" file {config.path} overrides it. To use the site's servers, remove SERVERNAME from"
            f" the user's file.\n{error.advice}"
        )


def name_own_seats(error: SeatsTaken, cluster: str | None) -> None:
    """Say that this process holds seats of the full pool: it might wait for itself."""
    if not (own := _count_own_seats(error.feature, cluster)):
        return
    others = error.advice
    if error.reason == "seats-taken" and error.in_use is not None and own >= error.in_use:
        others = others.replace(ADVICE["seats-taken"], "")
    error.advice = (
        f"This process already has {'a seat' if own == 1 else f'{own} seats'} of {error.feature},"
        " and each checkout() takes another. Call checkin() on the earlier lease first, or use"
        f" palclient.seat(), which shares one seat within a process. {others}"
    ).rstrip()


def _count_own_seats(feature: str, cluster: str | None) -> int:
    """Return the seats that all clients of this process hold at the servers with this id."""
    records: list[LeaseRecord] = []
    for owner in list_seat_owners():
        table = getattr(owner, "leases", None)
        # In a forked child, the sessions of the parent have the parent's seats.
        if isinstance(table, LeaseTable) and not getattr(owner, "is_foreign", False):
            with table.lock:
                records += table.records.values()
                records += [use.record for use in tuple(table.borrowed.values())]
    now = monotonic()
    grants = [record.grant for record in records if record.is_valid(now)]
    return sum(each.count for each in grants if (each.feature, each.cluster) == (feature, cluster))
