"""Reload the configuration in the background, and reroute leases that cannot get a seat.

A relayed lease switches to a corrected SERVERNAME after its next renewal, provided that the list
names the same cluster and the servers accept the INI file's access key. A client that has no lease
to renew continues to use the relay.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import partial
from math import inf

from palclient.client.connection.config_loader import ConfigLoader
from palclient.client.connection.error_hints import describe_redirect
from palclient.client.connection.route import RouteKey
from palclient.client.rerouting import (
    CONFIG_POLL_INTERVAL_S,
    CONFIG_READ_TIMEOUT_S,
    RedirectTarget,
    get_redirect_probe,
    probe_access_key,
    probe_redirect,
    transfer_seats,
)
from palclient.client.sessions.record_context import get_lease_context
from palclient.client.sessions.seat_transfer import SeatTransfer
from palclient.client.sessions.session import ClusterSession
from palclient.core.checkout import MIN_POLL_INTERVAL_S, sleep
from palclient.core.flow import FailureKind, Flow, FlowStep
from palclient.core.leases.lease_table import LeaseRecord
from palclient.core.leases.queue_policy import should_join_queue, should_leave_queue
from palclient.core.leases.redirect_policy import RedirectAction, RedirectTrigger, decide_redirect
from palclient.errors import (
    PalError,
    SeatsTaken,
    TriadUnavailable,
)
from palclient.messages import logs
from palclient.platforms.clock import monotonic

# Shorter than `CONFIG_POLL_INTERVAL_S`, because a caller is blocked.
FOREGROUND_CONFIG_POLL_INTERVAL_S = 1.0
# How long the renewal thread waits for a response from newly configured servers.
REQUEST_TIMEOUT_S = 5.0
# A timeout of 0 means one attempt per server, without retries.
TRY_EACH_SERVER_ONCE = 0.0


class ConfigMonitor:
    """Polls the configuration while a session's servers fail, and moves leases to new servers.

    It runs on the session's renewal thread while a lease cannot get a seat or a request gets no
    response. For a lease, it reloads the configuration that the lease was checked out with. A
    background request such as a check-in may have no lease; it then reloads ``config_loader``, the
    configuration that the session used most recently.

    A relayed renewal causes a single reload, because SERVERNAME may have been corrected to list the
    master. Those leases work, so they only follow new addresses of their own cluster.
    """

    def __init__(self, session: ClusterSession) -> None:
        """Create an idle monitor, which watches for new server addresses once it is started."""
        self.config_loader: ConfigLoader | None = None
        self._session = session
        # Loaders to reload promptly, because a request that uses them is getting no response.
        self._loaders_to_reload: set[ConfigLoader] = set()
        # Wakes the polling loop; None while it is not running.
        self._wake: Callable[[], None] | None = None
        # The leases that needed a seat at the last poll, and their pending requests to the new
        # servers, by lease ID.
        self._waiting_leases: list[LeaseRecord] = []
        self._transfers: dict[str, SeatTransfer] = {}
        # The settings last rejected for disabling TLS, so that the warning is logged only once.
        self._logged_downgrade: RouteKey | None = None
        self._is_checking_relay = False

    def start(self, urgent_loader: ConfigLoader | None = None) -> None:
        """Start the background polling loop, or wake it if it is running. Does not block.

        If a caller is waiting for a response, pass its configuration as ``urgent_loader``. It is
        then reloaded within about a second, instead of at the normal interval.
        """
        session = self._session
        with session.pool.lock:
            if urgent_loader is not None:
                self._loaders_to_reload.add(urgent_loader)
            wake = self._wake
            if wake is None:
                # A placeholder, so that no other thread starts a second loop.
                self._wake = lambda: None
        if wake is not None:
            wake()
        elif task := session.submit(self._run()):
            with session.pool.lock:
                if self._wake is not None:  # Otherwise the loop has already exited.
                    self._wake = task.wake

    @property
    def _is_polling(self) -> bool:
        return self._wake is not None

    def on_background_timeout(self) -> bool:
        """Start polling the configuration, because a background request got no response.

        This is the ``on_no_response`` callback for requests such as renewals and check-ins. It
        always returns False, which tells the request to keep trying.
        """
        loader = self.config_loader
        # A fixed configuration does not come from files, so reloading cannot change it.
        if loader is not None and not loader.is_fixed and not self._is_polling:
            configured = loader.configured_route
            lists_other_servers = configured is not None and configured is not self._session.route
            # No reload is needed if the client's new checkouts already go to those servers.
            has_switched = lists_other_servers and configured is loader.active_route
            if not has_switched:
                self.start(loader)
        return False

    def on_call_queued(self) -> None:
        """Poll soon, because leases that are queued at new servers may have to make way."""
        for transfer in tuple(self._transfers.values()):
            if transfer.is_target_contended:
                self.start(get_lease_context(transfer.record).config_loader)

    def on_relayed_renewal(self) -> None:
        """Start checking for a corrected SERVERNAME. Called on the renewal thread."""
        if not self._is_checking_relay:
            self._is_checking_relay = True
            self._session.submit(self._check_relayed_leases())

    def _check_relayed_leases(self) -> Flow[None]:
        """Reload the configuration of every lease once."""
        try:
            yield FlowStep()  # See `ClusterSession.submit`.
            started_at = monotonic()
            for loader, records in self._group_by_loader(self._session.leases.list_all()).items():
                yield from self._follow_same_cluster(loader, records)
            # Many leases are renewed in several batches, which need only one reload.
            yield from sleep(started_at, started_at + self._poll_interval_s)
        finally:
            self._is_checking_relay = False

    def _follow_same_cluster(self, loader: ConfigLoader, records: list[LeaseRecord]) -> Flow[None]:
        """Reload a configuration, and use its servers if they are the ones that hold the seats."""
        session = self._session
        yield from loader.reload_flow(REQUEST_TIMEOUT_S)
        route = loader.configured_route
        # A new access key cannot end the relaying, and the servers may not accept it yet.
        if route is None or route.key == session.route.key:
            return
        self._warn_about_downgrade(loader)
        has_new_key = route.config.access_key != session.route.config.access_key
        if has_new_key and not (yield from probe_access_key(session, route, REQUEST_TIMEOUT_S)):
            return
        # This switches the whole session, unless it also has leases of other configurations.
        target = yield from probe_redirect(session, loader, REQUEST_TIMEOUT_S, monotonic())
        for record in records:
            if target.granted_seat_of(record) and session.leases.is_server_lease(record.id):
                get_lease_context(record).move_to_session(record, target.session)
                loader.commit_route(session.route, target.session.route)

    def _group_by_loader(self, records: list[LeaseRecord]) -> dict[ConfigLoader, list[LeaseRecord]]:
        """Group leases by configuration, omitting those whose servers no reload can change."""
        groups: dict[ConfigLoader, list[LeaseRecord]] = {}
        for record in records:
            loader = record.context and get_lease_context(record).config_loader
            if loader and loader.may_redirect_from(self._session.route):
                groups.setdefault(loader, []).append(record)
        return groups

    @property
    def _poll_interval_s(self) -> float:
        # With a short TTL, poll about six times before a lease can expire.
        ttl_s = self._session.leases.ttl_s or inf
        return min(CONFIG_POLL_INTERVAL_S, max(MIN_POLL_INTERVAL_S, ttl_s / 6))

    def _run(self) -> Flow[None]:
        """Poll the configuration for new server addresses while any lease or request needs them."""
        try:
            yield FlowStep()  # A no-op: the scheduler primes each task to its first yield.
            while leases_by_loader := self._prepare_next_poll():
                started_at = monotonic()
                interval_s = yield from self._poll(leases_by_loader, started_at)
                yield from self._wait_for_next_poll(started_at, interval_s)
        finally:
            # Cancel any unfinished moves to new servers, and mark the loop as stopped.
            for record in self._waiting_leases:
                self._close_transfer(record)
            with self._session.pool.lock:
                self._wake = None
                self._logged_downgrade = None

    def _poll(
        self, leases_by_loader: dict[ConfigLoader, list[LeaseRecord]], started_at: float
    ) -> Flow[float]:
        """Reload each configuration, redirect its leases, and return the next polling interval."""
        interval_s = self._poll_interval_s
        for loader, records in leases_by_loader.items():
            max_delay_s = yield from self._reload_and_redirect(loader, records, started_at)
            interval_s = min(interval_s, max_delay_s)
        return interval_s

    def _wait_for_next_poll(self, started_at: float, interval_s: float) -> Flow[None]:
        """Sleep until the next poll is due, or wake early if a caller is waiting for a reload."""
        # Always sleep for a minimum time, to limit the polling rate.
        min_interval_s = min(interval_s, FOREGROUND_CONFIG_POLL_INTERVAL_S)
        now = yield from sleep(started_at, started_at + min_interval_s)
        next_poll_at = started_at + interval_s
        while now < next_poll_at and not self._loaders_to_reload:
            wakeup = yield FlowStep(wake_at=next_poll_at)
            now = wakeup.now

    def _prepare_next_poll(self) -> dict[ConfigLoader, list[LeaseRecord]]:
        """Update the list of leases that need a seat, and return them grouped by config loader.

        Also consumes the pending reload requests; their loaders are included even if they have no
        leases. An empty result means that polling can stop.
        """
        leases = self._session.leases
        # A lease that has recovered no longer needs to be transferred to new servers.
        for record in self._waiting_leases:
            if not leases.needs_seat(record):
                self._close_transfer(record)
        groups: dict[ConfigLoader, list[LeaseRecord]]
        with leases.lock:
            groups = {loader: [] for loader in self._loaders_to_reload}
            self._loaders_to_reload.clear()
        groups |= self._group_by_loader(leases.list_needing_seat())
        self._waiting_leases = [record for records in groups.values() for record in records]
        return groups

    def _close_transfer(self, record: LeaseRecord, error: PalError | None = None) -> None:
        """Close a lease's pending transfer, if any, and set or clear its redirect error."""
        get_lease_context(record).redirect_error = error
        if (transfer := self._transfers.pop(record.id, None)) is not None:
            transfer.close()

    def _reload_and_redirect(
        self, loader: ConfigLoader, records: list[LeaseRecord], since: float
    ) -> Flow[float]:
        """Reload a configuration, and move its leases if it now lists other servers that respond.

        Servers that have failed an availability check (probe) after the monotonic time ``since``
        are not checked again. Returns the maximum delay before the next poll, in seconds.
        """
        session = self._session
        yield from loader.reload_flow(CONFIG_READ_TIMEOUT_S)
        new_servers = loader.configured_route
        if records:
            self._warn_about_downgrade(loader)
        # Keep the first probe short, because a checkout may be waiting for its result.
        was_probed = new_servers and new_servers.last_probe
        timeout_s = REQUEST_TIMEOUT_S if was_probed else TRY_EACH_SERVER_ONCE
        target = yield from probe_redirect(session, loader, timeout_s, since)
        found_other_servers = target.session is not session
        if found_other_servers:
            return (yield from self._move_leases(target, records))
        # There are no new servers to move to. Cancel any pending moves, and record why.
        probe = get_redirect_probe(session.route, loader)
        for record in records:
            self._close_transfer(record, probe.error if probe else None)
        return inf

    def _warn_about_downgrade(self, loader: ConfigLoader) -> None:
        """Warn once if the new settings are being ignored because they would disable TLS."""
        route = self._session.route
        new_route = loader.configured_route
        action = decide_redirect(route, new_route, RedirectTrigger.FAILURE)
        is_downgrade = action is RedirectAction.REFUSE_DOWNGRADE
        if is_downgrade and new_route and new_route.key != self._logged_downgrade:
            self._logged_downgrade = new_route.key
            logs.write("warning", "%s", describe_redirect(route, loader).strip())

    def _move_leases(self, target: RedirectTarget, records: list[LeaseRecord]) -> Flow[float]:
        """Move leases to the ``target`` servers, requesting new seats where necessary.

        A queued lease loses its position unless it retries in time. Returns the number of seconds
        until the next retry is due, or infinity if no lease is queued.
        """
        retry_after_s = inf
        errors: dict[object, PalError] = {}
        for record in filter(self._session.leases.needs_seat, records):
            request_key = (record.grant.feature, record.version, record.count, record.holder)
            if target.granted_seat_of(record):
                # The new addresses lead to the same cluster, so the lease keeps its seat.
                get_lease_context(record).move_to_session(record, target.session)
            elif request_key in errors and not self._should_queue(record):
                # Reuse the error of an identical request, to avoid flooding a full server.
                get_lease_context(record).redirect_error = errors[request_key]
            elif record.reacquire:
                error = yield from self._request_seats(record, target.session)
                if error is None:
                    continue
                if not self._is_contended(record):  # Otherwise, each lease needs its own position.
                    errors[request_key] = error
                if isinstance(error, SeatsTaken) and self._should_queue(record):
                    delay_s = max(MIN_POLL_INTERVAL_S, error.retry_after_s or inf)
                    retry_after_s = min(retry_after_s, delay_s)
                # A denial affects only one feature, but an outage affects all remaining leases.
                if _is_no_response(error):
                    break
        return retry_after_s

    def _is_contended(self, record: LeaseRecord) -> bool:
        transfer = self._transfers.get(record.id)
        return transfer is not None and transfer.is_target_contended

    def _should_queue(self, record: LeaseRecord) -> bool:
        return record.joins_queue or self._is_contended(record)

    def _request_seats(self, record: LeaseRecord, target: ClusterSession) -> Flow[PalError | None]:
        """Run `_try_transfer`, joining or leaving the new servers' queue as `queue_policy` says."""
        leases = self._session.leases
        calls = leases.waiting_calls
        if self._is_contended(record) and should_leave_queue(
            record, calls, leases.count_claiming()
        ):
            self._close_transfer(record, get_lease_context(record).redirect_error)
        error = yield from self._try_transfer(record, target)
        if not isinstance(error, SeatsTaken) or self._should_queue(record):
            return error
        transfer = self._transfers[record.id]
        denial = transfer.last_response
        if denial and should_join_queue(record, denial, calls, leases.count_claiming()):
            transfer.is_target_contended = True
            return (yield from self._try_transfer(record, target))
        return error

    def _try_transfer(self, record: LeaseRecord, target: ClusterSession) -> Flow[PalError | None]:
        """Try to move a lease to a seat on the ``target`` servers, and return the error, if any."""
        context = get_lease_context(record)
        transfer = self._transfers.get(record.id)
        if transfer is None or transfer.target is not target:
            self._close_transfer(record, context.redirect_error)
            is_needed = partial(self._session.leases.needs_seat, record)
            transfer = self._transfers[record.id] = SeatTransfer(record, target, is_needed)
        try:
            should_queue = self._should_queue(record) and not record.is_valid(monotonic())
            yield from transfer_seats(transfer, REQUEST_TIMEOUT_S, queue=should_queue)
        except PalError as error:
            if type(context.redirect_error) is not type(error):  # Do not log repeated failures.
                message = describe_redirect(self._session.route, context.config_loader, error)
                logs.write("warning", "%s", message.strip())
            # Store a copy without the traceback, which would keep this frame alive.
            context.redirect_error = stored_error = copy(error)
            return stored_error
        self._close_transfer(record)
        return None


def _is_no_response(error: PalError) -> bool:
    """Return whether an error means that no master responded, not even with a bad signature."""
    if not isinstance(error, TriadUnavailable):
        return False
    return all(probe.outcome != FailureKind.NOT_SIGNED.value for probe in error.probes)
