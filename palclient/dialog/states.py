"""The states of the license dialog, for ``acquire`` and for ``show_license``.

A view calls `Acquisition.advance` many times a second, draws the `Page` that it gets, and reports
the user's choices with `Acquisition.press`. Slow work, such as a checkout, runs on worker threads.
This module never refers to a window, because only the thread of Tk or Qt may touch their objects.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime
from functools import partial
from pathlib import Path
from typing import Any, Self, TypeVar

from palclient.client import wall_clock
from palclient.client.lease import Lease
from palclient.client.local.license import read_today
from palclient.config import TypedServers
from palclient.dialog import desktop, running
from palclient.dialog.local_terms import Gain
from palclient.dialog.modules import Module
from palclient.dialog.page import Action as Action
from palclient.dialog.page import Page as Page
from palclient.dialog.page import State as State
from palclient.dialog.server_field import Finding, read_key, read_typed
from palclient.dialog.standing import (
    Kind,
    Standing,
    format_end,
    read_standing,
    tell,
    tell_deactivation,
    wants_access_key,
)
from palclient.dialog.work import Surroundings, Work
from palclient.errors import (
    CheckoutDenied,
    ClientClosed,
    ConfigError,
    PalError,
    SeatsTaken,
    ServerNameError,
    TriadUnavailable,
)
from palclient.events import Waiting
from palclient.formats.servername import parse_servername
from palclient.keys.shop import NO_KEY, NoLicenseFetched, ShopUnreachable, tidy
from palclient.licenses.computer import computer_id
from palclient.models import SeatHolder, ServerName
from palclient.platforms.clock import monotonic
from palclient.product import Product, find_support_link
from palclient.runtime.background import BackgroundCall
from palclient.text.excerpt import printable
from palclient.translation import translate
from palclient.values import replace

# If the seat comes within this time, no window appears.
QUIET_S = 0.5
RETRY_S = 3.0
# The usage report can be large, and everybody in the queue asks for it.
HOLDERS_S = 15.0
WATCH_S = 0.25
# How often an open window reads what the renewal in the background has stored with the keys.
KEYS_S = 2.0
# The publisher's function may have no limit of its own.
ACTIVATION_S = 60.0
# To hide a shorter key in the details would also hide parts of ordinary words.
SECRET_CHARACTERS = 5
NEVER = float("inf")

Result = TypeVar("Result")
# The buttons that also work while a request of the user, such as an activation, is running.
_ALWAYS = (
    Action.CANCEL,
    Action.CLOSE,
    Action.CONTINUE,
    Action.HELP,
    Action.CONTACT,
    Action.COPY_DETAILS,
    Action.COPY_ID,
    Action.COPY_ADDRESS,
)
_SIDE_PAGES = {
    Action.CHANGE_SERVER: State.SERVER,
    Action.USE_SERVER: State.SERVER,
    Action.ENTER_LICENSE: State.OWN_LICENSE,
    Action.OTHER_WAYS: State.OWN_LICENSE,
    Action.DEACTIVATE: State.DEACTIVATION,
}


class Acquisition:
    """The state of one license dialog, from its opening to its end.

    For ``acquire``, it tries to check out until there is a lease or the user gives up. For
    ``show_license`` it is given a running ``lease``, and calls that lease's refresh in place of a
    checkout.

    Use it as a context manager. On exit it cancels a running checkout, and returns a seat that it
    has checked out, unless `take_lease` was called. An activation or a borrowing that the user has
    started is not cancelled.
    """

    def __init__(
        self,
        feature: str,
        title: str | None,
        arguments: Mapping[str, Any],
        product: Product | None = None,
        lease: Lease | None = None,
    ) -> None:
        if not isinstance(given := product, Product | None):
            raise ConfigError(f"product must be a Product, not {type(given).__name__}.")
        self._work = Work(feature, arguments, product)
        self._product = product or Product(feature, remind_days=0)
        usual_title = translate("License") if product is None else product.name
        self.title = usual_title if title is None else title
        self.is_done = False
        self.is_reminder = False
        self._show_at = monotonic() + QUIET_S
        self._state, self._turn = State.CONNECTING, 0
        self._composed: tuple[object, Page] | None = None
        self._lease, self._owns_lease = lease, lease is None
        self._standing: Standing | None = None
        self._may_remind = self._product.remind_days > 0
        self._can_go_back = self._is_deactivated = False
        # The help covers a page. `_left_field` keeps that page's turn and typed text for "Back".
        self._shows_help = False
        self._left_field = (-1, "")
        # What an entered license has brought, until the user is thanked for it.
        self._gain: Gain | None = None
        self._kept_key, self._key_ends_at = self._work.kept_key, 0.0
        self._damage = self._shop_address = self._support_address = ""
        # Why there is no seat, and why the user's last request failed.
        self._error: PalError | None = None
        self._task_error: PalError | None = None
        self._problem = self._notice = self._task = ""
        self._typed: TypedServers | None = None
        self._is_examined = False
        self._draft: str | None = None
        # The server that was last put into the field, with its TLS setting and access key.
        self._offered: TypedServers | None = None
        # The single servers of which the user has heard that they are part of a triad.
        self._triads_told: set[ServerName] = set()
        self._place: Waiting | None = None
        self._holders: tuple[SeatHolder, ...] = ()
        self._seen = Surroundings()
        self._site_has_feature: bool | None = None
        self._attempt: BackgroundCall[Lease] | None = None
        # The other running calls by their purpose, each with the function that gets its result.
        self._calls: dict[str, tuple[BackgroundCall[Any], Callable[[Any], None]]] = {}
        self._look_at = self._show_at - QUIET_S / 2
        self._retry_at = self._list_at = self._watch_at = self._give_up_at = NEVER
        # When the dialog last checked which keys are due, and the last day that it then found.
        self._keys_checked_at = wall_clock.read_clock()
        self._keys_read_at = self._keys_checked_at
        self._renewed_until: date | None = None
        self._has_opened_shop = False

    @property
    def work(self) -> Work:
        """The object that makes the dialog's blocking calls, such as the checkout."""
        return self._work

    @property
    def product(self) -> Product:
        """The application's ``Product``, or a stand-in named after the feature if it gave none."""
        return self._product

    @property
    def may_remind(self) -> bool:
        """Whether the user may be reminded that the license ends.

        It is False if the publisher has turned reminders off with ``remind_days=0``, or if the user
        has just entered a license.
        """
        return self._may_remind

    @classmethod
    def of_lease(cls, lease: Lease, title: str | None, product: Product | None) -> Self:
        """Return the dialog that ``show_license`` opens for a running lease. Raises ConfigError."""
        if not isinstance(given := lease, Lease):
            raise ConfigError(f"lease must be a Lease, not {type(given).__name__}.")
        return cls(lease.feature, title, running.recall_arguments(lease), product, lease)

    def __enter__(self) -> Self:
        if self._lease is None:
            self._try()
        else:
            self._show_lease()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stop()
        self._cancel("site")
        if self._lease is not None and self._owns_lease:
            self._lease.checkin(wait=False)

    def take_lease(self) -> Lease | None:
        """Return the lease, which the caller then owns; None if the user has given up."""
        lease, self._lease = self._lease, None
        return lease

    def advance(self) -> Page | None:
        """Process the results of other threads, start what is due, and return the page to show.

        Returns None while no window is needed. Never blocks.
        """
        now = monotonic()
        if self._attempt is not None and self._attempt.is_done:
            self._end_attempt(self._attempt)
        for purpose, (call, take) in tuple(self._calls.items()):
            if call.is_done and self._calls.get(purpose) == (call, take):
                del self._calls[purpose]
                self._end_call(purpose, call, take)
        if now >= self._give_up_at:
            self._cancel("task")
            failure = ShopUnreachable if self._state is State.DEACTIVATION else NoLicenseFetched
            self._fail_task(failure(f"The shop has not answered in {ACTIVATION_S:g} s."))
        if now >= self._retry_at:
            self._try()
        if now >= self._list_at:
            self._list_at = NEVER
            self._start(
                "holders", partial(self._work.list_holders, self._typed), self._take_holders
            )
        if now >= self._look_at:
            self._look_at = NEVER
            self._start("look", partial(self._work.look_around, self._lease), self._take_look)
        # The end of a task shows the lease anew; to do so twice would move the focus twice.
        if now >= self._watch_at and "task" not in self._calls:
            self._watch()
        self._renew_if_due()
        self._read_keys_if_due()
        if self._work.places:
            self._place = self._work.places.pop()
        return None if self.is_done or now < self._show_at else self._compose()

    def press(self, action: Action, text: str = "") -> str:
        """Carry out the ``action`` of a button that the user has pressed.

        ``text`` is the content of the input field, the path of the chosen file, or the pasted text.
        Returns the text that the view must put on the clipboard, which is empty except for a Copy
        button.
        """
        if action is Action.BACK and self._shows_help:
            self._shows_help, self._notice, self._problem = False, "", ""
            return ""
        if "task" in self._calls and action not in _ALWAYS:
            return ""
        # A quick shop answers between the two clicks of a double click.
        if action is Action.ACTIVATE and self._state is State.THANKS:
            return ""
        self._problem = self._notice = ""
        match action:
            case Action.CANCEL | Action.CLOSE | Action.CONTINUE:
                self.is_done = True
            case Action.COPY_DETAILS | Action.COPY_ID | Action.COPY_ADDRESS:
                return self._copy(action)
            case Action.HELP | Action.CONTACT | Action.BUY | Action.RENEW | Action.UPGRADE:
                self._refer(action, text)
            case Action.CHOOSE_FILE | Action.PASTE | Action.ACTIVATE:
                self._enter_license(action, text)
            case Action.CONFIRM_DEACTIVATION:
                self._ask_shop(
                    partial(self._work.deactivate, self._lease), self._confirm_deactivation
                )
            case Action.BORROW | Action.EXTEND | Action.RETURN:
                self._change_loan(action, text)
            case _:
                self._steer(action, text)
        return ""

    def _go_back(self) -> None:
        if self._standing is not None:
            self._show_lease()
            return
        if self._state is State.SERVER:
            self._typed = self._draft = None
        self._start_again()

    def _step_aside(self, state: State) -> None:
        """Stop asking for a seat, and show the page for ``state``, such as the server form."""
        self._stop()
        self._enter(state)
        self._can_go_back, self._offered = True, self._typed

    def _steer(self, action: Action, text: str) -> None:
        """Handle the buttons that lead to another page."""
        match action:
            case _ if action in _SIDE_PAGES:
                self._step_aside(_SIDE_PAGES[action])
            case Action.CONNECT:
                self._connect(text)
            case Action.USE_SITE_SERVER if self._seen.site_servers:
                # The administrator has chosen this name, also if it is one server of three.
                self._triads_told.add(parse_servername(self._seen.site_servers))
                self._connect(self._seen.site_servers)
            case Action.USE_ACCESS_KEY:
                self._use_access_key(text)
            case Action.BACK:
                self._go_back()
            case Action.RETRY:
                self._work.repeat_with_key()
                self._start_again()
            case Action.WAIT:
                self._join_queue(self._work.wait_s or NEVER)

    # ----------------------------------------------------------------------- calls on other threads

    def _start(
        self, purpose: str, call: Callable[[], Result], take: Callable[[Result], None]
    ) -> None:
        self._cancel(purpose)
        self._calls[purpose] = BackgroundCall(call), take

    def _cancel(self, *purposes: str) -> None:
        for purpose in purposes:
            if purpose in self._calls:
                self._calls.pop(purpose)[0].cancel()

    def _end_call(
        self, purpose: str, call: BackgroundCall[Any], take: Callable[[Any], None]
    ) -> None:
        try:
            result = call.take()
        except PalError as error:
            if purpose == "task":
                self._fail_task(error)
            elif purpose == "examination":
                self._fail(error)
            elif purpose == "holders":
                # Without the list the user can still wait.
                self._take_holders(self._holders)
            return
        if purpose == "task":
            self._task, self._task_error, self._give_up_at = "", None, NEVER
        take(result)

    def _start_task(
        self, words: str, call: Callable[[], Result], take: Callable[[Result], None]
    ) -> None:
        """Run the function ``call`` on another thread for a button that the user has pressed.

        Meanwhile the current page stays, and shows ``words`` as its status. When the function has
        returned, ``take`` is called with its result.
        """
        self._task = words
        self._start("task", call, take)

    def _fail_task(self, error: PalError) -> None:
        self._task, self._task_error, self._give_up_at = "", error, NEVER
        self._problem = tell(error, self._product.name)

    def _take_holders(self, holders: tuple[SeatHolder, ...]) -> None:
        self._holders, self._list_at = holders, monotonic() + HOLDERS_S

    def _take_look(self, seen: Surroundings) -> None:
        self._seen = seen
        if self._standing is None:
            return
        self._show_at = 0.0
        if seen.lease_servers or self._site_has_feature:
            self._site_has_feature = True
        elif seen.has_no_server:
            self._site_has_feature = False
        else:
            self._site_has_feature = None
            self._start("site", self._work.ask_site, partial(setattr, self, "_site_has_feature"))

    # ------------------------------------------------------------------------------------- attempts

    def _enter(self, state: State) -> None:
        if state is not self._state:
            self._state, self._turn, self._notice = state, self._turn + 1, ""
        is_aside = state not in (State.LEASE, State.THANKS)
        self._can_go_back = self._standing is not None and is_aside

    def _stop(self) -> None:
        if self._attempt is not None:
            self._attempt.cancel()
        self._cancel("examination", "holders")
        self._attempt, self._retry_at, self._list_at = None, NEVER, NEVER

    def _try(self, wait_s: float = 0.0) -> None:
        """Start a checkout on another thread, or a refresh if the dialog already has a lease.

        If the user has just typed a server, that server is first asked about TLS and its triad.

        ``wait_s`` is how long to wait in the queue. With the default of 0, a full pool answers with
        a denial at once, so the dialog can tell the user why there is no seat.
        """
        self._stop()
        if self._typed is not None and not self._is_examined:
            self._start("examination", partial(self._work.examine, self._typed), self._take_finding)
        else:
            self._ask_for_seat(wait_s)

    def _ask_for_seat(self, wait_s: float) -> None:
        if self._lease is None:
            check_out = partial(self._work.check_out, self._typed, wait_s)
            self._attempt = BackgroundCall(check_out, lambda lease: lease.checkin(wait=False))
        else:
            refresh = partial(self._work.refresh, self._lease, self._typed, wait_s)
            self._attempt = BackgroundCall(refresh)

    def _start_again(self) -> None:
        self._error, self._holders = None, ()
        self._enter(State.CONNECTING)
        self._try()

    def _join_queue(self, wait_s: float) -> None:
        self._place = None
        self._work.places.clear()
        self._enter(State.QUEUED)
        self._stop()
        self._ask_for_seat(wait_s)
        self._list_at = 0.0

    def _end_attempt(self, attempt: BackgroundCall[Lease]) -> None:
        self._attempt = None
        try:
            lease = self._lease = attempt.take()
        except ClientClosed:
            # A signal is ending the program.
            self.is_done = True
            return
        except PalError as error:
            self._fail(error)
            return
        self._stop()
        unsaved = self._work.save_error
        if self._standing is not None:
            self._show_lease()
            if unsaved is not None:
                self._fail_task(unsaved)
        elif unsaved is not None:
            self._error, self._problem = unsaved, ""
            self._enter(State.NOT_SAVED)
        elif self._gain is not None:
            self._thank(self._gain)
        elif self._may_remind and lease.is_local:
            is_due = partial(self._work.is_reminder_due, lease, self._product)
            self._start_task("", is_due, self._remind)
        else:
            self.is_done = True

    def _remind(self, is_due: bool) -> None:  # noqa: FBT001 - the result of a call
        if is_due:
            self._show_lease()
        else:
            self.is_done = True

    def _fail(self, error: PalError) -> None:
        # The site's file may have got another server since the last look.
        self._error, self._gain, self._look_at = error, None, 0.0
        if isinstance(error, SeatsTaken):
            self._cancel("site")
            self._site_has_feature = True
        if self._lease is not None and self._lease.valid and not wants_access_key(error):
            self._keep_present(error)
            return
        if isinstance(error, SeatsTaken):
            if self._state is not State.QUEUED and self._work.wait_s > 0:
                self._join_queue(self._work.wait_s)
            else:
                self._enter(State.TAKEN)
                self._list_at = 0.0
            return
        self._stop()
        may_ask = self._product.offers_servers
        if isinstance(error, ServerNameError) and may_ask:
            self._correct(error)
            self._enter(State.SERVER)
        elif isinstance(error, ConfigError) and error.reason == "no-server":
            self._enter(State.SERVER if may_ask and not error.local_license else State.NO_LICENSE)
        elif isinstance(error, TriadUnavailable) and not isinstance(error, CheckoutDenied):
            self._enter(State.NO_ANSWER)
            self._retry_at = monotonic() + RETRY_S
        else:
            self._enter(State.REFUSED)
            # Otherwise the same page would come back, as if the button had done nothing.
            if wants_access_key(error) and self._typed and self._typed.access_key:
                self._problem = translate("The server has not accepted this key.")

    def _keep_present(self, error: PalError) -> None:
        """Show why an attempt to switch a running lease to another license or server failed.

        The lease keeps the license that it has.
        """
        typed, unsaved = self._typed, self._work.save_error
        self._show_lease()
        if typed is not None and isinstance(error, SeatsTaken) and self._seen.can_save:
            self._notice = translate(
                "The server is saved, but all its licenses are in use. The program goes on with"
                " the present license."
            )
            if unsaved is not None:
                self._notice = ""
                self._fail_task(unsaved)
            return
        if typed is not None:
            self._draft, self._offered = str(typed.servername), typed
            self._enter(State.SERVER)
        self._fail_task(error)

    # --------------------------------------------------------------------- the field for the server

    def _connect(self, text: str) -> None:
        try:
            typed = read_typed(text)
        except ServerNameError as error:
            self._correct(error)
            return
        except ConfigError:
            self._refuse_key()
            return
        # A name that was offered back keeps the demand for TLS, and the key, that came with it.
        if self._offered and typed == TypedServers(servername=self._offered.servername):
            typed = self._offered
        self._typed, self._is_examined, self._draft = typed, False, None
        self._start_again()

    def _correct(self, error: ServerNameError) -> None:
        """Put a mistyped SERVERNAME back into the field, corrected if that is possible."""
        self._draft = error.suggestion or printable(self._work.hide_keys(tidy(error.value)))
        self._turn += 1
        if not error.suggestion:
            self._problem = translate(
                "This is not the name of a license server. Write it as in the example."
            )
        elif ";" in error.value:
            self._problem = translate(
                "Servers are separated by commas, not semicolons. Check the corrected list."
            )
        else:
            self._problem = translate("The name had a mistake. Check the corrected name.")

    def _take_finding(self, finding: Finding) -> None:
        self._typed, self._is_examined = finding.typed, finding.has_answered
        name = finding.typed.servername
        # A user who enters the single server a second time wants it: it may be a load balancer.
        if finding.triad is None or name in self._triads_told:
            self._ask_for_seat(0.0)
            return
        self._triads_told.add(name)
        self._offered = replace(finding.typed, servername=finding.triad)
        self._enter(State.SERVER)
        self._typed, self._draft, self._can_go_back = None, str(finding.triad), True
        self._notice = translate(
            "This server is one of three, which are now in the field. With all three you get a"
            " license also while one is down."
        )

    def _use_access_key(self, text: str) -> None:
        key = None
        with suppress(ConfigError):
            key = read_key(text)
        if key is None:
            self._refuse_key()
        elif self._typed is not None:
            self._typed = replace(self._typed, access_key=key)
            self._start_again()
        elif self._seen.servers:
            in_force = parse_servername(self._seen.servers)
            self._typed, self._is_examined = (
                TypedServers(servername=in_force, access_key=key),
                False,
            )
            self._triads_told.add(in_force)
            self._start_again()

    def _refuse_key(self) -> None:
        self._problem = translate(
            "An access key is one word. Copy it again, as your administrator sent it."
        )

    # --------------------------------------------------------------------- local licenses and loans

    def _enter_license(self, action: Action, text: str) -> None:
        checking, install = translate("Checking the license"), self._work.install_license
        if action is Action.CHOOSE_FILE:
            if text:
                self._start_task(checking, partial(install, Path(text)), self._use_installed)
        elif action is Action.PASTE:
            if "SIGN" in text.upper():
                self._start_task(checking, partial(install, text), self._use_installed)
            else:
                self._problem = translate(
                    "The clipboard has no license. Copy the whole text of your license first."
                )
        elif key := tidy(text):
            if len(key) >= SECRET_CHARACTERS:
                self._work.secrets.append(key)
            activate = partial(self._work.activate, self._product, key)
            self._ask_shop(activate, partial(self._use_installed, is_activation=True))
        else:
            self._problem = translate(NO_KEY)

    def _renew_if_due(self) -> None:
        """Start to renew the stored license keys at the shop, if it is time for that.

        This is done only while the dialog has no lease, or after the user has opened the shop's
        page, where they may be paying.
        """
        is_waiting = self._lease is None or self._has_opened_shop
        is_busy = not self._calls.keys().isdisjoint(("task", "purchase", "renewal"))
        if is_waiting and not is_busy and self._work.is_check_due(self._keys_checked_at):
            self._keys_checked_at = wall_clock.read_clock()
            self._start("renewal", partial(self._work.renew_due, self._lease), self._take_renewal)

    def _take_renewal(self, last_day: date | None) -> None:
        """Try the checkout again if the renewal of a license key has brought a new license.

        ``last_day`` is the last day of the bought license after the renewal. Nothing happens if the
        dialog already has a lease, or while the user is entering a server or a license.
        """
        is_typing = self._state in (State.SERVER, State.OWN_LICENSE) or bool(self._task)
        if self._lease is not None or is_typing:
            return
        if last_day not in (None, self._renewed_until):
            self._start_again()
        self._renewed_until = last_day

    def _read_keys_if_due(self) -> None:
        """Read the stored license keys from disk again, every few seconds and on another thread.

        A renewal in the background stores its outcome with each license key. Reading them again
        lets the open window show that outcome.
        """
        now = wall_clock.read_clock()
        is_idle = self._calls.keys().isdisjoint(("task", "keys"))
        is_shown = self._standing is not None and self._kept_key is not None
        if is_shown and is_idle and abs(now - self._keys_read_at) >= KEYS_S:
            self._keys_read_at = now
            self._start("keys", partial(self._work.find_modules, self._lease), self._take_modules)

    def _take_modules(self, modules: tuple[Module, ...]) -> None:
        """Store the latest list of ``modules``, the further features whose license needs a warning.

        If a module has dropped off that list while the page for a purchase is shown, the user has
        paid for it. The window then goes back to the page about the lease.
        """
        troubled = {each.feature for each in self._seen.modules}
        self._seen = replace(self._seen, modules=modules)
        if self._state is State.PURCHASE and troubled - {each.feature for each in modules}:
            self._show_lease()

    def _ask_shop(self, call: Callable[[], Result], take: Callable[[Result], None]) -> None:
        self._start_task(translate("Asking your supplier"), call, take)
        self._give_up_at = monotonic() + ACTIVATION_S

    def _use_installed(self, gain: Gain, *, is_activation: bool = False) -> None:
        self._may_remind, self._is_deactivated, self._typed = False, False, None
        self._damage = gain.damage
        if (lease := self._lease) is None:
            self._gain = gain
            self._start_again()
            return
        old = self._standing

        def refresh() -> PalError | None:
            try:
                self._work.refresh(lease, None, 0.0)
            except PalError as error:
                return error
            return None

        def confirm(error: PalError | None) -> None:
            new = read_standing(lease, self._product.name)
            is_same = old is not None and (old.kind, old.last_day) == (new.kind, new.last_day)
            if is_same and gain.first_day is None and not (is_activation or gain.damage):
                self._show_lease()
                self._notice = translate("You already have this license or a better one.")
            else:
                self._thank(gain)
            # The license is installed also if the lease cannot move to it yet.
            if error is not None:
                self._fail_task(error)

        self._start_task(translate("Checking the license"), refresh, confirm)

    def _thank(self, gain: Gain) -> None:
        self._show_lease()
        self._enter(State.THANKS)
        self._gain, self._shows_help = None, False
        if gain.first_day is not None and gain.first_day > read_today():
            self._notice = translate(
                "The license is installed. It starts on {day}.", day=gain.first_day
            )

    def _confirm_deactivation(self, _: None) -> None:
        self._show_lease()
        self._is_deactivated, self._notice = True, tell_deactivation(self._product.name)

    def _change_loan(self, action: Action, text: str) -> None:
        if (lease := self._lease) is None or self._standing is None:
            return
        asking = translate("Asking the license server")
        if action is Action.RETURN:
            self._start_task(asking, lease.return_borrowed, self._confirm_loan)
        elif ends := [each for each in self._standing.loan_ends if format_end(each) == text]:
            self._start_task(asking, partial(self._work.borrow, lease, ends[0]), self._confirm_loan)
        else:
            self._problem = translate("Choose a day from the list.")

    def _confirm_loan(self, until: datetime | None) -> None:
        self._show_lease()
        if until is None:
            self._notice = translate(
                "The license is returned. The program needs the network again."
            )
        else:
            self._notice = translate("The license is borrowed until {day}.", day=format_end(until))

    def _show_lease(self) -> None:
        assert self._lease is not None
        self._stop()
        self._error = self._typed = self._draft = self._offered = None
        self._standing = read_standing(self._lease, self._product.name)
        self._look_at, self._watch_at = 0.0, monotonic() + WATCH_S
        self._enter(State.LEASE)
        self._turn += 1

    def _watch(self) -> None:
        """Update the page if the lease has changed meanwhile, for example if it lost its seat."""
        assert self._lease is not None
        assert self._standing is not None
        old, new = self._standing, read_standing(self._lease, self._product.name)
        self._standing, self._watch_at = new, monotonic() + WATCH_S
        if (old.kind, old.last_day) == (new.kind, new.last_day):
            return
        self._look_at = 0.0
        self._is_deactivated = False
        is_waiting = old.kind is Kind.LOST or self._state is State.PURCHASE
        if self._state is State.LEASE:
            self._notice = ""
        elif is_waiting and self._typed is None and not self._compose().starts_in_field:
            self._show_lease()

    # -------------------------------------------------------------------- links, details and pages

    def _refer(self, action: Action, text: str) -> None:
        """Handle the buttons that open the page of help, the publisher's support, or the shop."""
        if action is Action.HELP:
            if not self._shows_help:
                self._shows_help, self._left_field = True, (self._turn, text)
        elif action is Action.CONTACT:
            self._support_address = find_support_link(self._product)
            self._open(self._support_address)
        else:
            own = self._seen.computer_id or computer_id()
            link = self._product.renew_url if action is Action.RENEW else None
            self._shop_address = (link or self._product.buy_url or "").replace("{computer_id}", own)
            self._has_opened_shop = True
            note = partial(self._work.note_purchase, wall_clock.read_clock())
            self._start("purchase", note, lambda _: None)
            self._step_aside(State.PURCHASE)
            self._open(self._shop_address)

    @property
    def _address(self) -> str:
        if self._shows_help:
            return self._support_address
        return self._shop_address if self._state is State.PURCHASE else ""

    def _copy(self, action: Action) -> str:
        if action is Action.COPY_DETAILS:
            return self._tell_details()
        if action is Action.COPY_ADDRESS:
            self._notice = translate("The address is copied.")
            return self._address
        self._notice = translate("The ID is copied. Paste it into your order.")
        return self._seen.computer_id

    def _open(self, link: str) -> None:
        def tell_result(is_open: bool) -> None:  # noqa: FBT001 - the result of a call
            if not is_open:
                self._problem = translate("This address could not be opened: {link}", link=link)

        self._start("link", partial(desktop.open_link, link), tell_result)

    def _tell_details(self) -> str:
        errors = (self._error, self._task_error)
        details = self._work.describe(errors, self._typed, self._seen, self._lease)
        self._notice = translate("The details are copied. Paste them into your message.")
        if path := desktop.save_details(details):
            self._notice += "\n" + translate("They are also in {path}", path=path)
        return details

    def _compose(self) -> Page:
        # Most starts show no page, and should not pay for these imports.
        from palclient.dialog.compose import compose
        from palclient.dialog.situation import Situation

        cancel = Action.CANCEL if self._lease is None else Action.CONTINUE
        # An activation keeps its key before it ends, and the page would change under its task.
        if not self._task:
            self._kept_key, self._key_ends_at = self._work.kept_key, self._work.key_ends_at
        kept = self._kept_key
        situation = Situation(
            state=State.HELP if self._shows_help else self._state,
            product=self._product,
            has_file=self._work.license_file is not None,
            seen=self._seen,
            servers=str(self._typed.servername) if self._typed else self._seen.servers,
            draft=self._draft,
            error=self._error,
            place=self._place,
            holders=self._holders,
            standing=self._standing,
            site_has_feature=self._site_has_feature,
            kept_key=self._kept_key,
            key_ends_at=self._key_ends_at,
            is_key_for_feature=bool(kept and kept.has_brought(self._work.feature)),
            is_asking_shop=self._work.is_asking_shop,
            is_deactivated=self._is_deactivated,
            is_reminder=self.is_reminder,
            can_go_back=self._can_go_back,
            cancel=cancel if self._owns_lease else Action.CLOSE,
            task=self._task,
            notice=self._notice,
            problem=self._problem,
            damage=self._damage,
            address=self._address,
            turn=State.HELP if self._shows_help else self._turn,
        )
        if self._composed is None or self._composed[0] != situation:
            page, (turn, text) = compose(situation), self._left_field
            if page.field is not None and turn == self._turn:
                page = replace(page, field=replace(page.field, text=text))
            self._composed = situation, page
        return self._composed[1]
