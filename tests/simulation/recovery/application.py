"""A long-running application, and the checks that compare it with a new client.

Within 30 seconds of the site's last change, the application must be able to do whatever a new
process with the same arguments can. Only public calls are used here. After a rollback, an idle
client may need a second call, ten seconds after its first.

A client spec, such as "async keys trial", is one of `CLIENT_KINDS` followed by options.
"""

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from random import Random

import palclient
from palclient import AsyncClient, Client, ConfigError, Holder, PalError
from tests.simulation.recovery import internals
from tests.simulation.recovery.dialog_driver import DialogDriver

RECOVERY_TIME_S = 30.0
ROLLBACK_DELAY_S = 10.0
# A lease on a trial requests a seat once a minute, with jitter.
TRIAL_RETRY_S = 75.0
CLIENT_CLASSES = {"sync": Client, "async": AsyncClient}
TOP_LEVEL_FUNCTIONS = ("checkout", "acheckout", "seat")
CLIENT_KINDS = (*CLIENT_CLASSES, *CLIENT_CLASSES, *TOP_LEVEL_FUNCTIONS)
CALLS = ("checkout", "add-on", "usage", "status", "borrow")


class InvariantViolation(AssertionError):
    """A failed check. ``check_name`` ensures that a shrunk history fails for the same reason."""

    def __init__(self, check_name, detail):
        super().__init__(f"{check_name}: {detail}")
        self.check_name = check_name


class CallOutcome(IntEnum):
    """The outcome of a call, ordered from worst to best. Only a failure is falsy."""

    FAILURE = 0
    TRIAL = 1
    SUCCESS = 2


@dataclass
class CallResult:
    """A call's outcome and message. ``cluster`` identifies the server that granted a checkout."""

    outcome: CallOutcome
    text: str = ""
    cluster: str = ""


@dataclass(eq=False)
class ClientHandle:
    """A client and its arguments. ``client`` is None for top-level functions such as ``seat``."""

    client_spec: str
    arguments: dict
    client: object
    # The site's ``tls_writes`` when the client was created, or -1 if a file already enabled TLS.
    tls_writes: int


@dataclass(eq=False)
class HeldLease:
    """An open lease, with the client and the ``reacquire`` option that it was checked out with."""

    handle: ClientHandle
    lease: object
    reacquire: str


def assess_lease(lease):
    """Return a result that says whether the lease is lost, on a trial, or fully licensed."""
    if not lease.valid:
        try:
            lease.ensure_held()
        except PalError as error:
            return CallResult(CallOutcome.FAILURE, f"{type(error).__name__}: {error}")
    cluster = "" if lease.is_local or lease.is_borrowed else lease.grant.cluster
    return CallResult(
        CallOutcome.TRIAL if lease.is_trial else CallOutcome.SUCCESS, repr(lease), cluster
    )


def _has_tls(arguments):
    """Return whether a new client with these arguments would use TLS."""
    try:
        return palclient.find_servername(ini=arguments.get("ini")).tls.wanted
    except ConfigError:
        return False


class ClientApplicationDriver:
    """An application with clients, leases and dialogs, whose methods are history steps.

    Calls may fail while the site changes. Only `check_recovery` requires them to succeed.
    """

    def __init__(self, site, patch):
        self._patch = patch
        self._dialogs = []
        self.site = site
        self.backend = site.backend
        self.handles = {}
        self.held_leases = []
        self._fresh_results = {}
        self._stable_since = 0.0

    def get_handle(self, client_spec):
        """Return the client for a spec such as "async keys trial", creating it on first use."""
        if client_spec not in self.handles:
            kind, *options = client_spec.split()
            arguments_by_option = {
                "keys": {"publisher_keys": [self.site.publisher.public]},
                "named": {"ini": self.site.paths["named"]},
                "trial": {"trial_file": self.site.trial_file},
                "local": {"license_file": self.site.license_file},
            }
            arguments = {
                name: value
                for option in options
                for name, value in arguments_by_option[option].items()
            }
            holder = Holder(user=client_spec.replace(" ", "-"), host="pc")
            client = (
                CLIENT_CLASSES[kind](holder=holder, **arguments) if kind in CLIENT_CLASSES else None
            )

            # Record whether the client may have seen TLS settings, since it then refuses plain
            # HTTP.
            if client is not None and _has_tls(arguments):
                self.backend.tls_users.add(holder.user)
            # Any INI file can enable TLS through LICENSE_SITE_SETTINGS. If one does, store -1,
            # which never equals the site's count, so that `_may_refuse_tls_downgrade` notices.
            had_tls = any(b"CAFILE" in path.read_bytes() for path in self._existing_ini_files())
            self.handles[client_spec] = ClientHandle(
                client_spec, arguments, client, -1 if had_tls else self.site.tls_writes
            )
        return self.handles[client_spec]

    def _existing_ini_files(self):
        return [path for path in self.site.paths.values() if path.exists()]

    def hold_lease(self, client_spec, feature, reacquire="auto"):
        """Check out a seat and keep it. Return the lease, or None if the checkout fails."""
        handle = self.get_handle(client_spec)
        with suppress(PalError):
            lease = self._check_out(handle, feature, self.backend.step_timeout_s, reacquire)
            if client_spec.startswith("seat"):
                # The first ``seat()`` call sets the options of a shared lease.
                sharing = [held for held in self.held_leases if held.lease.id == lease.id]
                reacquire = sharing[0].reacquire if sharing else reacquire
            self.held_leases.append(HeldLease(handle, lease, reacquire))
            return lease
        return None

    def open_dialog(self, client_spec):
        """Open the license dialog, and leave it open. Requires the simulated backend."""
        self._dialogs.append(DialogDriver(self.backend, self._patch, self.get_handle(client_spec)))

    def advance_dialogs(self):
        """Run the open dialogs, and keep the lease of each one that closes."""
        for dialog in tuple(self._dialogs):
            dialog.advance()
            if dialog.lease is not None:
                dialog.close()
                self._dialogs.remove(dialog)
                self.held_leases.append(HeldLease(dialog.handle, dialog.lease, "auto"))

    def call(self, client_spec, name):
        """Make one of `CALLS` with the specified client, and return its `CallResult`."""
        return self._call(self.get_handle(client_spec), name, self.backend.step_timeout_s)

    def borrow(self, index):
        """Try to borrow the seat of a held lease, if there is one."""
        for held in self._select_lease(index):
            self._try_call(partial(held.lease.borrow, for_s=3600), self.backend.step_timeout_s)

    def refresh(self, index):
        """Try to refresh a held lease, if there is one."""
        for held in self._select_lease(index):
            self._refresh(held, self.backend.step_timeout_s)

    def checkin(self, index):
        """Check in a held lease, if there is one."""
        for held in self._select_lease(index):
            self.held_leases.remove(held)
            self.backend.result_of(held.lease.checkin())

    def close(self):
        """Return all leases, and close all dialogs and clients."""
        while self._dialogs:
            self._dialogs.pop().close()
        for held in self.held_leases:
            self.backend.result_of(held.lease.checkin(wait=False))
        clients = [handle.client for handle in self.handles.values() if handle.client]
        for client in (*clients, *internals.list_default_clients()):
            self.backend.result_of((getattr(client, "aclose", None) or client.close)(timeout=0))

    def _refresh(self, held, timeout_s):
        # An explicit refresh is allowed to disable TLS.
        self.backend.tls_users.discard(held.handle.client_spec.replace(" ", "-"))
        return self._try_call(held.lease.refresh, timeout_s)

    def _select_lease(self, index):
        """Return a list with the lease at ``index``, which wraps around, or an empty list."""
        return [self.held_leases[index % len(self.held_leases)]] if self.held_leases else []

    def _check_out(self, handle, feature, timeout_s, reacquire="auto"):
        """Check out through the client, or through the top-level function that its spec names."""
        if handle.client is None:
            check_out = partial(
                getattr(palclient, handle.client_spec.split()[0]), **handle.arguments
            )
        else:
            check_out = handle.client.checkout
        return self.backend.result_of(check_out(feature, timeout=timeout_s, reacquire=reacquire))

    def _try_call(self, call, timeout_s):
        """Run a sync or async call, and convert its success or `PalError` to a result."""
        try:
            self.backend.result_of(call(timeout=timeout_s))
        except PalError as error:
            return CallResult(CallOutcome.FAILURE, f"{type(error).__name__}: {error}")
        return CallResult(CallOutcome.SUCCESS)

    def _call(self, handle, name, timeout_s):
        """Make the named call, and return its result. A checkout is checked in immediately.

        Top-level functions have no client, so they always check out.
        """
        client = handle.client
        result_of = self.backend.result_of
        try:
            if client is None or name in {"checkout", "add-on"}:
                lease = self._check_out(handle, "M" if name == "add-on" else "F", timeout_s)
                result = assess_lease(lease)
                result_of(lease.checkin())
                return result
            if name == "status":
                status = result_of(client.status(timeout=timeout_s))
                return CallResult(
                    CallOutcome.SUCCESS if status.master else CallOutcome.FAILURE, repr(status)
                )
        except PalError as error:
            return CallResult(CallOutcome.FAILURE, f"{type(error).__name__}: {error}")
        calls = {
            "usage": client.usage,
            "borrow": partial(client.borrow, "B", for_s=3600),
            "return": partial(client.return_borrowed, "B"),
        }
        return self._try_call(calls[name], timeout_s)

    # --- Comparison with a new client ---

    def check_recovery(self, seed):
        """Raise InvariantViolation if the application works worse than a restarted one would.

        One call may repair stale state that another would expose, so ``seed`` shuffles the checks.
        """
        backend = self.backend
        rng = Random(seed)
        backend.advance(max(0.0, self.site.network_fault_until - backend.now))
        self._stable_since = backend.now

        # Open dialogs and lost leases must recover without any call from the application.
        self._check_dialogs()
        self._check_by_deadline(self._check_leases)
        # Leases on a trial take longer to get a seat, so only half of the seeds wait for them.
        if (
            backend.waits_for_trials
            and seed % 2
            and any(held.lease.is_trial for held in self.held_leases)
        ):
            self._check_by_deadline(
                partial(self._check_leases, with_trials=True), RECOVERY_TIME_S + TRIAL_RETRY_S
            )

        # Explicit calls must work too. Without a client object, only the two checkouts apply.
        checks = [
            partial(self._check_call, handle, name)
            for handle in self.handles.values()
            for name in (CALLS if handle.client else CALLS[:2])
        ]
        lease_calls = (self._check_refresh, self._check_borrow_and_return)
        checks += [partial(check, held) for held in self.held_leases for check in lease_calls]
        # Sampling leaves some leases untouched, so the final checks also cover automatic recovery.
        for check in rng.sample(checks, min(len(checks), 8)):
            self._check_by_deadline(partial(self._check_with_rollback_retry, check))

        self._stable_since = backend.now
        self._fresh_results.clear()
        # An unused seat is abandoned within the recovery time, and expires one TTL later.
        backend.advance(backend.ttl_s)
        self._check_by_deadline(self._check_leases, RECOVERY_TIME_S + backend.ttl_s)
        self._check_by_deadline(self._check_no_seat_leaked, RECOVERY_TIME_S + backend.ttl_s)

    def _check_by_deadline(self, check, after_s=RECOVERY_TIME_S):
        """Require a check to pass ``after_s`` after the last change. On a real clock, poll it."""
        deadline = self._stable_since + after_s
        self.backend.skip_to(deadline)
        while self.backend.now < deadline:
            with suppress(InvariantViolation):
                return check()
            self._fresh_results.clear()
            self.backend.advance(0.5)
        return check()

    def _check_with_rollback_retry(self, check):
        """Run a check. After a server rollback, allow it a second attempt ten seconds later."""
        try:
            check()
        except InvariantViolation:
            if not self.site.was_rolled_back:
                raise
            self.backend.advance(ROLLBACK_DELAY_S)
            self._fresh_results.clear()
            check()

    def _call_fresh_client(self, handle, name):
        """Return the result of the named call on a new client, as the baseline for a running one.

        Results are cached, except for returning a borrowed seat, which changes state.
        """
        key = (frozenset(handle.arguments), name)
        if name == "return" or key not in self._fresh_results:
            with Client(holder=Holder(user="new", host="pc"), **handle.arguments) as client:
                fresh_handle = ClientHandle("sync", {}, client, 0)
                timeout_s = self.backend.timeout_s
                result = self._call(fresh_handle, name, timeout_s)
                self._fresh_results[key] = result
                if name == "borrow" and result.outcome:
                    # Undo the borrow, so that it does not affect the running client.
                    self._call(fresh_handle, "return", timeout_s)
        return self._fresh_results[key]

    def _checkout_with_fresh_client(self, held):
        """Return the result of checking out a held lease's feature with a new client."""
        # Only failures stay cached, because another lease may have taken a seat that was free.
        name = "add-on" if held.lease.feature == "M" else "checkout"
        cached = self._fresh_results.get((frozenset(held.handle.arguments), name))
        if cached is None or cached.outcome:
            self._fresh_results.clear()
        return self._call_fresh_client(held.handle, name)

    def _may_refuse_tls_downgrade(self, handle):
        """Return whether the client may have used TLS, which the settings now disable."""
        # The counts differ if TLS settings existed at the client's creation, or were written since.
        return not _has_tls(handle.arguments) and handle.tls_writes != self.site.tls_writes

    def _require_no_worse(self, check_name, handle, running_result, fresh_result):
        """Raise if the running client's outcome is worse than that of a new client."""
        if running_result.outcome < fresh_result.outcome:
            detail = (
                f"'{handle.client_spec}' has {running_result.text}, "
                f"a new client {fresh_result.outcome.name} {fresh_result.text}"
            )
            raise InvariantViolation(check_name, detail)

    def _check_dialogs(self):
        """Check that each dialog closes within the recovery time if a new client gets a license."""
        for dialog in self._dialogs:
            dialog.retry_refusal()
        while self._dialogs and self.backend.now < self._stable_since + RECOVERY_TIME_S:
            self.backend.advance(1.0)
            self.advance_dialogs()
        while self._dialogs:
            # This dialog is still open, which is only acceptable if a new client fails too.
            dialog = self._dialogs.pop()
            dialog.close()
            fresh_result = self._call_fresh_client(dialog.handle, "checkout")
            self._require_no_worse(
                "dialog",
                dialog.handle,
                CallResult(CallOutcome.FAILURE, str(dialog.page)),
                fresh_result,
            )

    def _check_leases(self, *, with_trials=False):
        """Check that no lease stays lost (or on a trial) while a new client does better."""
        for held in self.held_leases:
            if held.reacquire == "never" or self._may_refuse_tls_downgrade(held.handle):
                continue
            if assess_lease(held.lease).outcome < (
                CallOutcome.SUCCESS if with_trials else CallOutcome.TRIAL
            ):
                fresh_result = self._checkout_with_fresh_client(held)
                self._require_no_worse("lease", held.handle, assess_lease(held.lease), fresh_result)

    def _check_call(self, handle, name):
        """Check that a call succeeds on a running client if it succeeds on a new one."""
        kind = handle.client_spec.split()[0]
        # A long-lived client that has used TLS is right to refuse plain HTTP.
        if kind not in {"checkout", "acheckout"} and self._may_refuse_tls_downgrade(handle):
            return
        feature = "M" if name == "add-on" else "F"
        if kind == "seat" and any(
            held.handle.client_spec.startswith("seat") and held.lease.feature == feature
            for held in self.held_leases
        ):
            return  # The call may share that lease, which has its own check.

        if self._call_fresh_client(handle, name).outcome:
            running_result = self._call(handle, name, self.backend.timeout_s)
            if running_result.outcome < CallOutcome.SUCCESS:
                # The new client's cached result may be stale, so repeat its call before comparing.
                self._fresh_results.clear()
                self._require_no_worse(
                    name, handle, running_result, self._call_fresh_client(handle, name)
                )

        # Returning the borrowed seat must work as well.
        if name == "borrow":
            running_result = self._call(handle, "return", self.backend.step_timeout_s)
            if running_result.outcome is CallOutcome.FAILURE:
                fresh_result = self._call_fresh_client(handle, "return")
                self._require_no_worse("return", handle, running_result, fresh_result)

    def _check_refresh(self, held):
        """Check that ``refresh`` gets a license if a new client does."""
        if (fresh_result := self._checkout_with_fresh_client(held)).outcome:
            result = self._refresh(held, self.backend.timeout_s)
            # A lease with a seat does not take the trial: it keeps the seat, and refresh raises.
            if result.outcome or fresh_result.outcome is CallOutcome.TRIAL:
                result = assess_lease(held.lease)
            self._require_no_worse("refresh", held.handle, result, fresh_result)

    def _check_borrow_and_return(self, held):
        """Check that a lease can borrow and return its seat if a new client gets a seat."""
        lease = held.lease
        timeout_s = self.backend.timeout_s
        # Skip a lease without a server's seat, and a client that is right to refuse plain HTTP.
        if lease.is_local or not lease.valid or self._may_refuse_tls_downgrade(held.handle):
            return
        fresh_result = self._checkout_with_fresh_client(held)
        # A lease that cannot move is only comparable if the new client used the same cluster.
        can_change_cluster = held.reacquire == "auto" and not lease.is_borrowed
        if fresh_result.cluster and (
            can_change_cluster or fresh_result.cluster == lease.grant.cluster
        ):
            result = self._try_call(partial(lease.borrow, for_s=3600), timeout_s)
            self._require_no_worse("Lease.borrow", held.handle, result, fresh_result)
            result = self._try_call(lease.return_borrowed, timeout_s)
            self._require_no_worse("Lease.return_borrowed", held.handle, result, fresh_result)

    def _check_no_seat_leaked(self):
        """Check that each server counts the seats that leases use, and no others."""
        leases = {held.lease.id: held.lease for held in self.held_leases}.values()
        client_counts = Counter(
            (cluster, lease.feature) for lease in leases if (cluster := assess_lease(lease).cluster)
        )
        # A lost lease keeps retrying at another publisher's server, because it treats an
        # unverifiable grant like a lost response. That server counts the request as a seat.
        unverified_claims = Counter(
            held.lease.feature
            for held in self.held_leases
            if "publisher_keys" in held.handle.arguments and not held.lease.valid
        )
        server_counts = Counter()
        for machine in (machine for machine in self.site.machines.values() if machine.is_running):
            report = self.backend.read_usage(machine)
            for pool in report["features"]:
                holders = [holder for holder in pool["holders"] if not holder.get("borrowed_until")]
                is_foreign = machine is self.site.machines["foreign"]
                key = (report["cluster"], pool["feature"])
                tolerated = (
                    min(unverified_claims[key[1]], max(0, len(holders) - client_counts[key]))
                    if is_foreign
                    else 0
                )
                server_counts[key] += len(holders) - tolerated
        if client_counts != server_counts:
            raise InvariantViolation(
                "seats", f"leases use {client_counts}, and servers count {+server_counts}"
            )
