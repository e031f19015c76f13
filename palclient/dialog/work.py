"""The blocking calls of the license dialog, which it makes on other threads."""

from __future__ import annotations

import inspect
import os
import sys
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from palclient import __version__
from palclient._api import checkout
from palclient.client import wall_clock
from palclient.client.arguments import (
    Defaults,
    check_arguments,
    check_keys,
    check_license_file,
    check_listener,
    describe_process,
)
from palclient.client.client import default_client
from palclient.client.lease import Lease
from palclient.config import Config, TypedServers, check_search, find_servername, find_site_config
from palclient.core.retry import RetryPolicy
from palclient.dialog import running
from palclient.dialog.local_terms import (
    Gain,
    LocalTerms,
    claim_reminder,
    find_refusal,
    judge_gain,
    read_last_reminder,
    read_terms,
)
from palclient.dialog.modules import Module, find_modules
from palclient.dialog.server_field import Finding, examine
from palclient.dialog.standing import DAY_S
from palclient.errors import (
    CheckoutDenied,
    ClientClosed,
    ConfigError,
    LocalLicenseRefused,
    PalError,
    SeatsTaken,
)
from palclient.events import Event, Waiting
from palclient.formats.access_key import ACCESS_KEY_VARIABLE, hide_access_key, parse_access_key
from palclient.keys.keyring import ATTEMPT_S, Keyring
from palclient.keys.model import KeptKey
from palclient.keys.renewer import (
    Renewer,
    describe_lease,
    is_check_due,
    leave_removed_license,
    take_up_license,
)
from palclient.keys.shop import hide_key
from palclient.licenses.versions import version_key
from palclient.models import FeatureUsage, SeatHolder, ServerName
from palclient.product import Product
from palclient.text.excerpt import printable
from palclient.values import Value, replace

# The arguments of ``checkout`` that find its servers, choose its client, and make its request.
_OF_SEARCH = ("servers", "ini", "app", "ini_names")
_OF_CLIENT = (*_OF_SEARCH, "publisher_keys", "access_key", "license_file", "trial_file")
_OF_REQUEST = ("feature", "version", "count", "timeout", "wait", "reacquire", "offline", "ttl")

Result = TypeVar("Result")


class Surroundings(Value):
    """The settings and the ID of this computer, as the dialog's pages need them.

    Attributes:
        servers: The SERVERNAME in force; empty if there is none.
        source: Where that SERVERNAME is set, such as an INI file.
        site_servers: The SERVERNAME in the site's INI file, if the user's own file overrides it.
        lease_servers: The servers that the seat of the running lease is from.
        has_no_server: Nothing sets a SERVERNAME, not even a wrong one.
        can_save: A server that the user types can be saved, and will be used at the next start.
        is_id_weak: This computer has no stable ID, so ``computer_id`` may change.
        terms: What the license file says about the feature, if the running lease is local.
        refusal: Why the license file has no usable license, apart from trials, for the feature.
        modules: The further features that the user has activated with license keys, if their
            licenses end soon, have ended or failed to renew.
    """

    servers: str = ""
    source: str = ""
    site_servers: str = ""
    lease_servers: str = ""
    has_no_server: bool = False
    can_save: bool = True
    computer_id: str = ""
    is_id_weak: bool = False
    terms: LocalTerms | None = None
    refusal: LocalLicenseRefused | None = None
    modules: tuple[Module, ...] = ()


class Work:
    """Holds the arguments of one ``acquire``, and makes the dialog's blocking calls with them.

    The constructor does not block. It raises TypeError and ConfigError for wrong arguments, which
    are mistakes of the programmer and so are not shown to the user.
    """

    def __init__(
        self, feature: str, arguments: Mapping[str, Any], product: Product | None = None
    ) -> None:
        given = {"offline": "prefer", "wait": None, **arguments}
        bound = inspect.signature(checkout).bind(feature, **given)
        bound.apply_defaults()
        self._arguments = every = bound.arguments
        self._holder = describe_process()
        defaults = Defaults(timeout_s=0.0, retry=RetryPolicy(), holder=None, reacquire="auto")
        checked = check_arguments(
            defaults, self._holder, **{key: every[key] for key in _OF_REQUEST}
        )
        self._keys = check_keys(every["publisher_keys"])
        parse_access_key(every["access_key"])
        check_listener(every["on_event"])
        self._app, self._names = check_search(every["app"], every["ini_names"])
        # Each attempt reads them again, which an iterator would not allow.
        every.update(publisher_keys=[key.hex() for key in self._keys], ini_names=self._names)
        if not isinstance(every["servers"], str | ServerName | None):
            raise ConfigError(f"servers must be a str, not {type(every['servers']).__name__}.")
        self.feature = feature
        self.wait_s = checked.limits.wait_s
        self.license_file = check_license_file(every["license_file"], self._keys)
        check_license_file(every["trial_file"], self._keys, "trial_file")
        # The latest place in the queue, from the thread of the events.
        self.places: deque[Waiting] = deque(maxlen=1)
        # Why the typed server, which works, was not saved.
        self.save_error: ConfigError | None = None
        # The keys that the user has typed, which errors may quote.
        self.secrets: list[str] = []
        # Whether a checkout or a refresh is waiting for the shop to renew a stored license key.
        self.is_asking_shop = False
        self._keyring = self._open_keyring(product)
        self.renewer: Renewer | None = None
        self._is_first_attempt, self._is_repeated = True, False

    # -------------------------------------------------------------------------------------- servers

    def examine(self, typed: TypedServers) -> Finding:
        """Ask the servers that the user has typed about TLS and their triad. Raises ConfigError."""
        typed = replace(typed, is_alone=self._arguments["servers"] is not None)
        return examine(typed, self._find_config)

    def check_out(self, typed: TypedServers | None, wait_s: float) -> Lease:
        """Check out, from the servers that the user has ``typed`` or else the configured servers.

        ``wait_s`` is how long to wait in the queue. The typed servers are saved in the user's INI
        file if they grant a seat. They are also saved after a denial, unless its reason is that
        they do not know the feature.
        """
        own = {"wait": wait_s, "on_event": self._hear}
        self.save_error = None
        attempt = partial(checkout, **(self._choose_servers(typed) | own))
        tries_key = self._is_first_attempt or self._is_repeated
        self._is_first_attempt = self._is_repeated = False
        try:
            lease = self._start_with_key(attempt) if tries_key else attempt()
        except CheckoutDenied as error:
            # A server that does not know the feature is probably that of another product.
            if error.reason == "unauthorized" and typed is not None:
                self._save(replace(typed, access_key=None))
            elif error.reason != "feature-unknown":
                self._save(typed)
            raise
        if not lease.is_borrowed and not lease.is_local:
            self._save(typed)
        if self._keyring is not None and self._keyring.product.renews:
            may_revive = self._arguments["reacquire"] != "never"
            self.renewer = Renewer(self._keyring, lease, may_revive=may_revive)
        return lease

    def refresh(self, lease: Lease, typed: TypedServers | None, wait_s: float) -> Lease:
        """Let a running lease choose its license again, and return the lease. Raises PalError.

        ``typed`` has the servers that the user has typed, if any. Then only those servers are asked
        for a seat. They are saved in the user's settings if they grant it or their pool is full.
        ``wait_s`` is how long to wait in the queue.
        """
        self.save_error = None
        attempt = partial(running.refresh, lease, typed, wait_s, self.places.append)
        tries_key, self._is_repeated = self._is_repeated, False
        try:
            if tries_key and not (lease.is_local or (lease.valid and self.find_modules(lease))):
                self._try_with_key(attempt)
            else:
                # A license or module in its last days needs the shop, although the attempt works.
                if tries_key:
                    self._ask_shop(lease)
                attempt()
        except SeatsTaken:
            # After any other denial the next start would lack the license that works today.
            self._save(typed)
            raise
        self._save(typed)
        return lease

    def list_holders(self, typed: TypedServers | None) -> tuple[SeatHolder, ...]:
        """Return who has seats of the feature, the earliest first. Raises PalError."""
        pools = self._list_pools(typed)
        holders = [each for pool in pools for each in (*pool.holders, *pool.lingering)]
        return tuple(sorted(holders, key=lambda each: each.since))

    def ask_site(self) -> bool | None:
        """Return whether the configured servers have the feature; None if they do not answer."""
        try:
            pools = self._list_pools(None)
        except PalError:
            return None
        wanted = version_key(self._arguments["version"])
        return any(not pool.version or version_key(pool.version) >= wanted for pool in pools)

    def _list_pools(self, typed: TypedServers | None) -> list[FeatureUsage]:
        every = self._choose_servers(typed)
        client = default_client(**{key: every[key] for key in _OF_CLIENT})
        return [pool for pool in client.usage() if pool.feature == self.feature]

    def _choose_servers(self, typed: TypedServers | None) -> dict[str, Any]:
        if typed is None:
            return dict(self._arguments)
        # As an argument, too: shared clients are told apart by that.
        key = typed.access_key or self._arguments["access_key"]
        return self._arguments | {"servers": typed, "access_key": key}

    def _find_config(self, typed: TypedServers | None = None) -> Config:
        every = self._choose_servers(typed)
        return find_servername(**{key: every[key] for key in _OF_SEARCH})

    @property
    def _is_searched(self) -> bool:
        return self._arguments["servers"] is None and self._arguments["ini"] is None

    def _save(self, typed: TypedServers | None) -> None:
        if typed is None or not self._is_searched:
            return
        from palclient.user_settings import follow_site, save_typed

        # Saving the server in force, or the site's, would hide the administrator's next change.
        with suppress(ConfigError):
            if typed == TypedServers(servername=self._find_config().servername):
                return
            if follow_site(typed, self._app, self._names):
                return
        try:
            save_typed(typed, self._app, self._names)
        except ConfigError as error:
            # If another setting wins over the user's file, the form has said so already.
            self.save_error = None if error.reason == "outranked" else error

    def _hear(self, event: Event) -> None:
        if isinstance(event, Waiting):
            self.places.append(event)
        if (listener := self._arguments["on_event"]) is not None:
            listener(event)

    # --------------------------------------------------------------------- local licenses and loans

    def install_license(self, source: Path | str | bytes) -> Gain:
        """Check a license, given as a path or a text, and add it to the program's license file.

        Returns what the license adds to that file. Raises PalError.
        """
        from palclient.client.local.install import install_for

        assert self.license_file is not None
        if isinstance(source, str):
            source = source.encode(errors="replace")
        version = self._arguments["version"]
        old, new = install_for(source, self.license_file, self._keys, self.feature, version)
        return judge_gain(old, new, self.feature)

    def activate(self, product: Product, key: str) -> Gain:
        """Get the license for a license key from the shop, and install it. Raises PalError."""
        keyring = self._keyring or self._open_keyring(product)
        assert keyring is not None
        return judge_gain(*keyring.activate(key), self.feature)

    def borrow(self, lease: Lease, until: datetime) -> datetime:
        """Borrow the seat of a lease, or extend its loan; return the end. Raises PalError."""
        return lease.borrow(for_s=max(1.0, (until - datetime.now(UTC)).total_seconds())).until

    def is_reminder_due(self, lease: Lease, product: Product) -> bool:
        """Return whether to remind the user now that the license of ``lease`` ends.

        If the result is True, the time of the reminder is stored on disk.
        """
        # The trial would otherwise hide from a buyer why the key has brought no license.
        if lease.is_trial and self._keyring is not None and self._keyring.has_lapsed():
            return claim_reminder(product.name)
        last_day, remind_s = lease.license_expires, product.remind_days * DAY_S
        if last_day is None or lease.expires_in() > remind_s:
            return False
        if self.renewer is not None and self._keyring is not None and self._keyring.read():
            last_days_at = wall_clock.read_clock() + lease.expires_in() - remind_s
            if self.renewer.holds_back_reminder() and not self._has_missed(product, last_days_at):
                return False
            # The shop may have answered meanwhile.
            if (self._keyring.read_last_day() or last_day) > last_day:
                return False
        terms = self._read_terms(lease)
        return not (terms and terms.outlasts(last_day)) and claim_reminder(product.name)

    def is_module_reminder_due(self, lease: Lease, product: Product) -> bool:
        """Return whether to remind the user now that the license of a module ends.

        A module is a further feature that the user has activated with a license key. If the result
        is True, the time of the reminder is stored on disk.
        """
        if not any(each.is_ending for each in self.find_modules(lease)):
            return False
        if self.renewer is not None and self.renewer.holds_back_reminder():
            return False
        # The shop may have answered meanwhile.
        is_ending = any(each.is_ending for each in self.find_modules(lease))
        return is_ending and claim_reminder(product.name)

    def _has_missed(self, product: Product, last_days_at: float) -> bool:
        """Return whether a reminder that the license ends was due in an earlier run, but not shown.

        A reminder is put off until the shop has answered the request for a renewal. A program that
        always exits before it can show the reminder would thus never warn its user.

        ``last_days_at`` is the time from which reminders are due, ``remind_days`` before the
        license ends.
        """
        if (kept := self.kept_key) is None or kept.answered_at < last_days_at:
            return False
        # The shop has answered since reminders became due. The reminder counts as missed if none
        # was shown from a day before that answer until now.
        return read_last_reminder(product.name) < kept.answered_at - DAY_S

    def _read_terms(self, lease: Lease | None) -> LocalTerms | None:
        if lease is None or not lease.is_local or self.license_file is None:
            return None
        version, last_day = self._arguments["version"], lease.license_expires
        return read_terms(self.license_file, self.feature, version, self._keys, last_day)

    # -------------------------------------------------------------------------- stored license keys

    @property
    def kept_key(self) -> KeptKey | None:
        """The stored license key that the dialog's pages are about; None if no key is stored.

        This returns a cached value and does not read the disk, so it never blocks.
        """
        return next(iter(self._keyring.keys), None) if self._keyring else None

    @property
    def key_ends_at(self) -> float:
        """When the license that the stored license key has fetched ends, in seconds since 1970.

        It is 0 if no such license is valid now.
        """
        return self._keyring.ends_at if self._keyring else 0.0

    def find_modules(self, lease: Lease | None) -> tuple[Module, ...]:
        """Read the stored license keys again, and return the modules to warn the user about.

        A module is a further feature that the user has activated with a license key. It needs a
        warning if its license ends soon, has ended or failed to renew. The result is empty unless
        the product has ``renews=True`` and there is a ``lease``.
        """
        keyring = self._keyring
        if keyring is None or not (keys := keyring.read()) or not keyring.product.renews:
            return ()
        if lease is None:
            return ()
        # The pages about a seat or a trial say nothing of a subscription, so no end hides a module.
        terms = None if lease.is_trial else self._read_terms(lease)
        assert self.license_file is not None
        return find_modules(
            keys,
            self.license_file,
            self._keys,
            feature=self.feature,
            last_day=None if terms is None else terms.last_day,
            remind_days=keyring.product.remind_days,
        )

    def is_check_due(self, checked_at: float) -> bool:
        """Return whether it is time to call `renew_due` again, which renews the license keys.

        ``checked_at`` is when it was last called, in seconds since 1970.
        """
        if self._keyring is None or not self._keyring.product.renews:
            return False
        return is_check_due(self._keyring, checked_at, wall_clock.read_clock())

    def renew_due(self, lease: Lease | None) -> date | None:
        """Renew the stored license keys that are due, and let ``lease`` use a renewed license.

        Returns the last day of the bought license; None if there is no such license or no key.
        """
        assert self._keyring is not None
        self._keyring.renew_due(**describe_lease(lease), limit_s=ATTEMPT_S)
        if lease is not None:
            take_up_license(self._keyring, lease, may_revive=True)
        return self._keyring.read_last_day() if self._keyring.keys else None

    def note_purchase(self, pressed_at: float) -> None:
        """Store that the user opened the shop's page at the time ``pressed_at``.

        The user may be paying there. So for a while the shop is asked more often to renew the
        stored license keys, and a payment is noticed within a minute.
        """
        if self._keyring is not None:
            self._keyring.note_purchase(pressed_at)

    def repeat_with_key(self) -> None:
        """Make the next `check_out` or `refresh` also try to renew the stored license keys.

        The dialog calls this when the user presses "Try again".
        """
        self._is_repeated = True

    def deactivate(self, lease: Lease | None) -> None:
        """Deactivate the product's license keys, and move ``lease`` to a seat or trial if it can.

        Raises ActivationRefused, ShopUnreachable or ConfigError if a key cannot be deactivated.
        """
        assert self._keyring is not None
        before = self._keyring.read()
        try:
            self._keyring.deactivate()
        finally:
            # Not ``Keyring.keys``, where the renewal thread may just have put an older read.
            if lease is not None and len(self._keyring.read()) < len(before):
                leave_removed_license(lease)

    def _open_keyring(self, product: Product | None, module: str = "") -> Keyring | None:
        if product is None or self.license_file is None:
            return None
        version = self._arguments["version"]
        return Keyring(product, self.license_file, self._keys, module or self.feature, version)

    def _start_with_key(self, attempt: Callable[[], Lease]) -> Lease:
        """Check out by calling ``attempt``, and renew the stored license keys if that is needed.

        It is needed if the checkout fails, or if a bought license has ended and the user would
        otherwise be left with a trial.
        """
        if self._keyring is None or not self._keyring.has_lapsed():
            return self._try_with_key(attempt)
        try:
            self._find_config()
        except ConfigError:
            # Before the attempt, which would begin an unused trial.
            self._ask_shop()
            return attempt()
        # A user who gets a seat from a server must not wait for the shop.
        lease = self._try_with_key(attempt)
        if lease.is_trial and self._ask_shop():
            with suppress(PalError):
                lease.refresh()
        return lease

    def _try_with_key(self, attempt: Callable[[], Result]) -> Result:
        """Call ``attempt``, which is a checkout or a refresh, and return its result.

        If it fails, the stored license keys are renewed at the shop. If the license file then has a
        bought license, ``attempt`` is called once more.
        """
        try:
            return attempt()
        except ClientClosed:
            raise
        except PalError:
            if not self._ask_shop():
                raise
        return attempt()

    def _ask_shop(self, lease: Lease | None = None) -> bool:
        """Ask the shop now to renew the stored license keys.

        Returns True if the shop was asked and the license file then has a bought license. If
        ``lease`` is given, this also renews the license keys of the further features that
        `find_modules` reports as ending or not renewed.
        """
        if (keyring := self._keyring) is None or not keyring.read() or not keyring.product.renews:
            return False
        self.is_asking_shop = True
        try:
            began_at = wall_clock.read_clock()
            keyring.renew_now()
            # One call for each key, also if it has brought several modules, or the feature too.
            for module in {each.kept.key: each for each in self.find_modules(lease)}.values():
                of_module = self._open_keyring(keyring.product, module.feature)
                if of_module is not None and module.kept.asked_at < began_at:
                    of_module.renew_now()
        finally:
            self.is_asking_shop = False
        return keyring.read_last_day() is not None

    # -------------------------------------------------------------------------------- this computer

    def look_around(self, lease: Lease | None) -> Surroundings:
        """Read the configuration, the ID of this computer, and the terms of a local license."""
        from palclient.licenses.computer import computer_id, explain_weak_id
        from palclient.user_settings import find_user_file

        seen = Surroundings(
            modules=self.find_modules(lease),
            computer_id=computer_id(),
            is_id_weak=bool(explain_weak_id()),
            terms=self._read_terms(lease),
            can_save=False,
        )
        if lease is not None and self.license_file is not None:
            wanted = (self.feature, self._arguments["version"], self._keys)
            seen = replace(seen, refusal=find_refusal(self.license_file, *wanted))
        if lease is not None and not lease.is_local:
            seen = replace(seen, lease_servers=running.name_servers(lease))
        try:
            config = self._find_config()
        except ConfigError as error:
            seen = replace(seen, has_no_server=error.reason == "no-server")
        else:
            seen = replace(seen, servers=str(config.servername), source=config.source)
            if (site := find_site_config(config)) is not None:
                seen = replace(seen, site_servers=str(site.servername))
        with suppress(ConfigError):
            can_save = self._is_searched and bool(find_user_file(self._app, self._names))
            seen = replace(seen, can_save=can_save)
        return seen

    def describe(
        self,
        errors: Iterable[PalError | None],
        typed: TypedServers | None,
        seen: Surroundings,
        lease: Lease | None,
    ) -> str:
        """Return the text that the button "Copy details" copies for support. Does not block.

        The text is in English, and names the program, its license, its servers and the ``errors``.
        Access keys and license keys are hidden in it.
        """
        holder = self._holder
        facts = {
            "Time": datetime.now().astimezone().isoformat(" ", "seconds"),
            "Program": f"{holder.app}, with palclient {__version__} on {sys.platform}",
            "User": f"{holder.user} on {holder.host}",
            "Computer ID": seen.computer_id,
            "Feature": f"{self.feature}, version {self._arguments['version']}",
            "License": lease and _describe_lease(lease),
            "License file": self.license_file,
            "Renewal": self.kept_key and _describe_renewal(self.kept_key),
            "Servers": f"{typed.servername} (typed)" if typed else seen.servers,
            "Set by": "" if typed else seen.source,
        }
        lines = [f"{name}: {value}" for name, value in facts.items() if value]
        problems = [f"{type(error).__name__}: {error}" for error in errors if error is not None]
        lines += problems or ["No answer has come yet."] * (lease is None)
        return printable(self.hide_keys("\n".join(lines)), keep="\n")

    def hide_keys(self, text: str) -> str:
        """Replace access keys and license keys in a text by ``***``; errors may quote them."""
        known = (self._arguments["access_key"], os.environ.get(ACCESS_KEY_VARIABLE), *self.secrets)
        for key in known:
            if isinstance(key, str) and key.strip():
                text = text.replace(key.strip(), "***")
        kept = self._keyring.keys if self._keyring else ()
        for key in (*self.secrets, *(each.key for each in kept)):
            text = hide_key(text, key)
        return hide_access_key(text)


def _describe_renewal(kept: KeptKey) -> str:
    text = kept.outcome.value
    with suppress(ValueError, OverflowError, OSError):
        text += f" on {datetime.fromtimestamp(kept.answered_at, UTC):%Y-%m-%d %H:%M} UTC"
    return f"{text}\n{kept.detail}".rstrip()


def _describe_lease(lease: Lease) -> str:
    source = "trial" if lease.is_trial else "local" if lease.is_local else "from a server"
    if lease.borrowed_until is not None:
        source = f"borrowed until {lease.borrowed_until.isoformat(' ', 'seconds')}"
    text = f"{source}, last day {lease.license_expires or 'none'}, {lease.state.value}"
    try:
        lease.ensure_held()
    except PalError as error:
        text += f"\n{error}"
    return text
