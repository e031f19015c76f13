"""Open the publisher's shop or support from the dialog, and copy what they ask for."""

from __future__ import annotations

from functools import partial

from palclient.dialog import desktop
from palclient.dialog.background import Calls
from palclient.dialog.navigation import Navigation
from palclient.dialog.observer import Observer
from palclient.dialog.page import Action, State
from palclient.licenses.computer import computer_id
from palclient.product import Product, find_support_link
from palclient.translation import translate


class Links:
    """Opens addresses, and remembers them so that the user can copy one that did not open.

    The ``copy`` methods return the text that the view must put on the clipboard.
    """

    def __init__(
        self, product: Product, calls: Calls, navigation: Navigation, observer: Observer
    ) -> None:
        self._product = product
        self._calls = calls
        self._navigation = navigation
        self._observer = observer
        self._shop_address = ""
        self._support_address = ""

    @property
    def address(self) -> str:
        """The address that was opened for the current page; empty if there is none."""
        if self._navigation.shows_help:
            return self._support_address
        return self._shop_address if self._navigation.state is State.PURCHASE else ""

    def open_support(self) -> None:
        """Open the publisher's support page or email address."""
        self._support_address = find_support_link(self._product)
        self._open(self._support_address)

    def open_shop(self, action: Action) -> None:
        """Open the shop's page for Buy, Renew or Upgrade."""
        own = self._observer.seen.computer_id or computer_id()
        link = self._product.renew_url if action is Action.RENEW else None
        self._shop_address = (link or self._product.buy_url or "").replace("{computer_id}", own)
        self._open(self._shop_address)

    def copy_address(self) -> str:
        """Copy `address`."""
        self._navigation.notice = translate("The address is copied.")
        return self.address

    def copy_id(self) -> str:
        """Copy the computer ID."""
        self._navigation.notice = translate("The ID is copied. Paste it into your order.")
        return self._observer.seen.computer_id

    def copy_details(self, details: str) -> str:
        """Copy ``details``, and also save them to a file."""
        self._navigation.notice = translate("The details are copied. Paste them into your message.")
        if path := desktop.save_details(details):
            self._navigation.notice += "\n" + translate("They are also in {path}", path=path)
        return details

    def _open(self, link: str) -> None:
        def tell_result(is_open: bool) -> None:  # noqa: FBT001 - the result of a call
            if not is_open:
                self._navigation.problem = translate(
                    "This address could not be opened: {link}", link=link
                )

        self._calls.start("link", partial(desktop.open_link, link), tell_result)
