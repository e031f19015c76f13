"""A program with clients and leases, and its comparison with a new client.

The promise: once its site has stopped changing, a running program can within 30 seconds do
whatever a new process with the same arguments could do. Only public calls are used here.
After a rollback, an idle client may need a second call, ten seconds after its first.

A client is written as words, such as "async keys trial": one of `KINDS`, and then its arguments.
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
from tests.simulation.recovery.open_dialog import OpenDialog

PROMISED_S = 30.0
ROLLBACK_S = 10.0
# A lease on its trial asks for a seat once a minute, with jitter.
TRIAL_S = 75.0
CLASSES = {"sync": Client, "async": AsyncClient}
FUNCTIONS = ("checkout", "acheckout", "seat")
KINDS = (*CLASSES, *CLASSES, *FUNCTIONS)
CALLS = ("checkout", "module", "usage", "status", "borrow")


class BrokenPromise(AssertionError):
    """``what`` names the call or the rule, so that a shrunk history fails for the same reason."""

    def __init__(self, what, detail):
        super().__init__(f"{what}: {detail}")
        self.what = what


class Worth(IntEnum):
    """What a call has brought."""

    NOTHING = 0
    TRIAL = 1
    SUCCESS = 2


@dataclass
class Result:
    """The end of a call. ``cluster`` is that of the server which has granted a checkout."""

    worth: Worth
    text: str = ""
    cluster: str = ""


@dataclass(eq=False)
class Caller:
    """A `Client` or an `AsyncClient`; without ``client``, a function of the package."""

    words: str
    arguments: dict
    client: object
    # The site's count of files with TLS before the first call; -1 if the site had one already.
    tls_writes: int


@dataclass(eq=False)
class Held:
    """A lease of the program."""

    caller: Caller
    lease: object
    reacquire: str


def judge(lease):
    """Return what a lease is worth now."""
    if not lease.valid:
        try:
            lease.ensure_held()
        except PalError as error:
            return Result(Worth.NOTHING, f"{type(error).__name__}: {error}")
    cluster = "" if lease.is_local or lease.is_borrowed else lease.grant.cluster
    return Result(Worth.TRIAL if lease.is_trial else Worth.SUCCESS, repr(lease), cluster)


def _has_tls(arguments):
    """Return whether the settings that these arguments lead to ask for TLS now."""
    try:
        return palclient.find_servername(ini=arguments.get("ini")).tls.wanted
    except ConfigError:
        return False


class Program:
    """The methods before `compare` are steps; a call that fails there is no fault."""

    def __init__(self, site, patch):
        self._patch = patch
        self._dialogs = []
        self.site, self.world = site, site.world
        self.callers, self.held = {}, []
        self._new_results, self._quiet_since = {}, 0.0

    def get_caller(self, words):
        """Return the client of these words, which is made at its first use."""
        if words not in self.callers:
            kind, *options = words.split()
            known = {
                "keys": {"publisher_keys": [self.site.publisher.public]},
                "named": {"ini": self.site.paths["named"]},
                "trial": {"trial_file": self.site.trial_file},
                "local": {"license_file": self.site.license_file},
            }
            arguments = {name: value for each in options for name, value in known[each].items()}
            holder = Holder(user=words.replace(" ", "-"), host="pc")
            client = CLASSES[kind](holder=holder, **arguments) if kind in CLASSES else None
            if client is not None and _has_tls(arguments):
                self.world.tls_users.add(holder.user)
            # With LICENSE_SITE_SETTINGS, a file of lower rank may bring TLS later.
            had_tls = any(b"CAFILE" in path.read_bytes() for path in self._list_files())
            self.callers[words] = Caller(
                words, arguments, client, -1 if had_tls else self.site.tls_writes
            )
        return self.callers[words]

    def _list_files(self):
        return [path for path in self.site.paths.values() if path.exists()]

    def hold(self, words, feature, reacquire="auto"):
        """Check out a seat, and keep it. Returns the lease, or None."""
        caller = self.get_caller(words)
        with suppress(PalError):
            lease = self._check_out(caller, feature, self.world.step_timeout_s, reacquire)
            if words.startswith("seat"):
                # The first use of a shared seat decides.
                same = [each for each in self.held if each.lease.id == lease.id]
                reacquire = same[0].reacquire if same else reacquire
            self.held.append(Held(caller, lease, reacquire))
            return lease
        return None

    def acquire(self, words):
        """Open the license dialog, and leave it open. Only for the virtual world."""
        self._dialogs.append(OpenDialog(self.world, self._patch, self.get_caller(words)))

    def advance_dialogs(self):
        """Run the open dialogs, and keep the lease of each one that closes."""
        for dialog in tuple(self._dialogs):
            dialog.advance()
            if dialog.lease is not None:
                dialog.close()
                self._dialogs.remove(dialog)
                self.held.append(Held(dialog.caller, dialog.lease, "auto"))

    def call(self, words, name):
        """Make one of `CALLS`, and return its `Result`."""
        return self._call(self.get_caller(words), name, self.world.step_timeout_s)

    def borrow(self, index):
        """Borrow the seat of a lease."""
        for held in self._pick(index):
            self._try(partial(held.lease.borrow, for_s=3600), self.world.step_timeout_s)

    def refresh(self, index):
        """Refresh a lease."""
        for held in self._pick(index):
            self._refresh(held, self.world.step_timeout_s)

    def checkin(self, index):
        """Return a lease."""
        for held in self._pick(index):
            self.held.remove(held)
            self.world.finish(held.lease.checkin())

    def close(self):
        """Return all leases, and close all dialogs and clients."""
        while self._dialogs:
            self._dialogs.pop().close()
        for held in self.held:
            self.world.finish(held.lease.checkin(wait=False))
        own = [each.client for each in self.callers.values() if each.client]
        for client in (*own, *internals.list_default_clients()):
            self.world.finish((getattr(client, "aclose", None) or client.close)(timeout=0))

    def _refresh(self, held, timeout_s):
        # A refresh may leave TLS, since the user has asked for it.
        self.world.tls_users.discard(held.caller.words.replace(" ", "-"))
        return self._try(held.lease.refresh, timeout_s)

    def _pick(self, index):
        return [self.held[index % len(self.held)]] if self.held else []

    def _check_out(self, caller, feature, timeout_s, reacquire="auto"):
        if caller.client is None:
            check_out = partial(getattr(palclient, caller.words.split()[0]), **caller.arguments)
        else:
            check_out = caller.client.checkout
        return self.world.finish(check_out(feature, timeout=timeout_s, reacquire=reacquire))

    def _try(self, call, timeout_s):
        try:
            self.world.finish(call(timeout=timeout_s))
        except PalError as error:
            return Result(Worth.NOTHING, f"{type(error).__name__}: {error}")
        return Result(Worth.SUCCESS)

    def _call(self, caller, name, timeout_s):
        client, finish = caller.client, self.world.finish
        try:
            if client is None or name in {"checkout", "module"}:
                lease = self._check_out(caller, "M" if name == "module" else "F", timeout_s)
                result = judge(lease)
                finish(lease.checkin())
                return result
            if name == "status":
                status = finish(client.status(timeout=timeout_s))
                return Result(Worth.SUCCESS if status.master else Worth.NOTHING, repr(status))
        except PalError as error:
            return Result(Worth.NOTHING, f"{type(error).__name__}: {error}")
        calls = {
            "usage": client.usage,
            "borrow": partial(client.borrow, "B", for_s=3600),
            "return": partial(client.return_borrowed, "B"),
        }
        return self._try(calls[name], timeout_s)

    # --- the comparison ---

    def compare(self, seed):
        """Stop changing the site, and raise BrokenPromise if a restart would help.

        One call may repair what another would have met, so ``seed`` chooses their order.
        """
        world, rng = self.world, Random(seed)
        world.advance(max(0.0, self.site.trouble_until - world.now))
        self._quiet_since = world.now
        self._check_dialogs()
        self._expect(self._check_leases)
        if world.waits_for_trials and seed % 2 and any(each.lease.is_trial for each in self.held):
            self._expect(partial(self._check_leases, with_trials=True), PROMISED_S + TRIAL_S)
        checks = [
            partial(self._check_call, caller, name)
            for caller in self.callers.values()
            for name in (CALLS if caller.client else CALLS[:2])
        ]
        lease_calls = (self._check_refresh, self._check_loan)
        checks += [partial(check, held) for held in self.held for check in lease_calls]
        # Leaves some leases alone, for the last look at what they do by themselves.
        for check in rng.sample(checks, min(len(checks), 8)):
            self._expect(partial(self._allow_for_rollback, check))
        self._quiet_since = world.now
        self._new_results.clear()
        # A seat is given up at the latest after the promised time, and then ends within a ttl.
        world.advance(world.ttl_s)
        self._expect(self._check_leases, PROMISED_S + world.ttl_s)
        self._expect(self._check_seats, PROMISED_S + world.ttl_s)

    def _expect(self, check, after_s=PROMISED_S):
        """Run a check that must hold so long after the last change. A real world tries earlier."""
        due = self._quiet_since + after_s
        self.world.settle(due)
        while self.world.now < due:
            with suppress(BrokenPromise):
                return check()
            self._new_results.clear()
            self.world.advance(0.5)
        return check()

    def _allow_for_rollback(self, check):
        try:
            check()
        except BrokenPromise:
            if not self.site.was_rolled_back:
                raise
            self.world.advance(ROLLBACK_S)
            self._new_results.clear()
            check()

    def _ask_new(self, caller, name):
        """Return the result of a call by a new client with the same arguments."""
        key = (frozenset(caller.arguments), name)
        if name == "return" or key not in self._new_results:
            with Client(holder=Holder(user="new", host="pc"), **caller.arguments) as client:
                new, timeout_s = Caller("sync", {}, client, 0), self.world.timeout_s
                self._new_results[key] = result = self._call(new, name, timeout_s)
                if name == "borrow" and result.worth:
                    self._call(new, "return", timeout_s)
        return self._new_results[key]

    def _ask_new_for_seat(self, held):
        # Not remembered: a seat or a loan that was free may have gone to another lease since.
        name = "module" if held.lease.feature == "M" else "checkout"
        if self._new_results.get((frozenset(held.caller.arguments), name), Result(1)).worth:
            self._new_results.clear()
        return self._ask_new(held.caller, name)

    def _may_keep_tls(self, caller):
        """Return whether the settings have no TLS now, while the caller may have used it."""
        return not _has_tls(caller.arguments) and caller.tls_writes != self.site.tls_writes

    def _require(self, what, caller, running, new):
        if running.worth < new.worth:
            detail = (
                f"'{caller.words}' has {running.text}, a new client {new.worth.name} {new.text}"
            )
            raise BrokenPromise(what, detail)

    def _check_dialogs(self):
        """Check that no dialog is open after the promised time if a new client gets a license."""
        for dialog in self._dialogs:
            dialog.retry_refusal()
        while self._dialogs and self.world.now < self._quiet_since + PROMISED_S:
            self.world.advance(1.0)
            self.advance_dialogs()
        while self._dialogs:
            (dialog := self._dialogs.pop()).close()
            new = self._ask_new(dialog.caller, "checkout")
            self._require("dialog", dialog.caller, Result(Worth.NOTHING, str(dialog.page)), new)

    def _check_leases(self, *, with_trials=False):
        for held in self.held:
            if held.reacquire == "never" or self._may_keep_tls(held.caller):
                continue
            if judge(held.lease).worth < (Worth.SUCCESS if with_trials else Worth.TRIAL):
                new = self._ask_new_for_seat(held)
                self._require("lease", held.caller, judge(held.lease), new)

    def _check_call(self, caller, name):
        kind = caller.words.split()[0]
        if kind not in {"checkout", "acheckout"} and self._may_keep_tls(caller):
            return
        feature = "M" if name == "module" else "F"
        if kind == "seat" and any(
            each.caller.words.startswith("seat") and each.lease.feature == feature
            for each in self.held
        ):
            return  # It may join that lease, which has its own check.
        if self._ask_new(caller, name).worth:
            running = self._call(caller, name, self.world.timeout_s)
            if running.worth < Worth.SUCCESS:
                self._new_results.clear()
                self._require(name, caller, running, self._ask_new(caller, name))
        if (
            name == "borrow"
            and not (running := self._call(caller, "return", self.world.step_timeout_s)).worth
        ):
            self._require("return", caller, running, self._ask_new(caller, "return"))

    def _check_refresh(self, held):
        if (new := self._ask_new_for_seat(held)).worth:
            result = self._refresh(held, self.world.timeout_s)
            # A lease with a seat does not take the trial: it keeps the seat, and refresh raises.
            if result.worth or new.worth is Worth.TRIAL:
                result = judge(held.lease)
            self._require("refresh", held.caller, result, new)

    def _check_loan(self, held):
        lease, timeout_s = held.lease, self.world.timeout_s
        if lease.is_local or not lease.valid or self._may_keep_tls(held.caller):
            return
        new = self._ask_new_for_seat(held)
        may_redirect_from = held.reacquire == "auto" and not lease.is_borrowed
        if new.cluster and (may_redirect_from or new.cluster == lease.grant.cluster):
            result = self._try(partial(lease.borrow, for_s=3600), timeout_s)
            self._require("Lease.borrow", held.caller, result, new)
            result = self._try(lease.return_borrowed, timeout_s)
            self._require("Lease.return_borrowed", held.caller, result, new)

    def _check_seats(self):
        """Check that each server counts the seats that leases use, and no others."""
        leases = {each.lease.id: each.lease for each in self.held}.values()
        used = Counter(
            (cluster, lease.feature) for lease in leases if (cluster := judge(lease).cluster)
        )
        # A lost lease keeps asking another publisher's server, whose grants it cannot tell from
        # lost answers. That server counts the request as a seat.
        refusing = Counter(
            each.lease.feature
            for each in self.held
            if "publisher_keys" in each.caller.arguments and not each.lease.valid
        )
        counted = Counter()
        for machine in (each for each in self.site.machines.values() if each.is_on):
            report = self.world.read_usage(machine)
            for pool in report["features"]:
                holders = [each for each in pool["holders"] if not each.get("borrowed_until")]
                is_inherited = machine is self.site.machines["foreign"]
                key = (report["cluster"], pool["feature"])
                excused = (
                    min(refusing[key[1]], max(0, len(holders) - used[key])) if is_inherited else 0
                )
                counted[key] += len(holders) - excused
        if used != counted:
            raise BrokenPromise("seats", f"leases use {used}, and servers count {+counted}")
