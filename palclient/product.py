"""``Product``: what a publisher tells the license dialog about its program."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from dataclasses import dataclass, field

from palclient.errors import ConfigError
from palclient.values import as_int, quoted


def is_link(text: str) -> bool:
    """Return whether the dialog may open this. Other schemes can start programs."""
    return re.fullmatch(r"(?i:https://|mailto:)[^\s/]\S*", text) is not None and text.isprintable()


def _is_link_or_empty(given: object) -> bool:
    return not given or (isinstance(given, str) and is_link(given))


@dataclass(frozen=True, slots=True, kw_only=True)
class Product:
    """Product details for the license dialog and for license key activation.

    Attributes:
        name: The display name, shown instead of the feature name.
        buy_url: The ``https:`` or ``mailto:`` URL that the Buy button opens. ``{computer_id}`` is
            replaced with the computer ID.
        support: A support contact, such as an email address, web page or phone number.
        activate: ``activate(key, computer_id)`` returns license text from the publisher's shop, or
            raises ``ActivationRefused``. It runs on a worker thread.
        remind_days: How many days before a trial or node-locked license expires ``acquire`` starts
            showing a daily reminder. 0 disables reminders.
        renews: Store each key and call ``activate`` with it daily, or sooner after a failure.
            ``acquire`` does this in the background, and ``renew_license`` on demand. Requires
            ``activate``.
        deactivate: ``deactivate(key, computer_id)`` releases this computer's activation at the
            shop, or raises ``ActivationRefused``. It runs on a worker thread. If set, the key is
            stored and the license window offers "Deactivate".
        icon: The path of a PNG logo. An unreadable file is skipped with a warning.
        renew_url: The URL that the Renew button opens, in the same format as ``buy_url``. Defaults
            to ``buy_url``.
        offers_servers: Whether the dialog lets the user enter a license server. A server that is
            already configured is used either way.

    Raises:
        ConfigError: A field is invalid.
    """

    name: str = field(kw_only=False)
    buy_url: str | None = None
    support: str | None = None
    activate: Callable[[str, str], str | bytes] | None = None
    remind_days: int = 7
    renews: bool = False
    deactivate: Callable[[str, str], object] | None = None
    icon: str | os.PathLike[str] | None = None
    renew_url: str | None = None
    offers_servers: bool = True

    def __post_init__(self) -> None:
        # A caller may have passed anything.
        members: tuple[object, ...] = (self.name, self.buy_url, self.support, self.activate)
        name, link, support, activate = members
        members = (self.renews, self.deactivate, self.icon, self.offers_servers)
        renews, deactivate, icon, offers_servers = members
        days = as_int(self.remind_days)
        address = "an address without blanks that starts with https: or mailto:"
        for member, is_right, rule in (
            ("name", isinstance(name, str) and name.strip(), "a text that is not empty"),
            ("buy_url", _is_link_or_empty(link), address),
            ("renew_url", _is_link_or_empty(self.renew_url), address),
            ("support", isinstance(support, str | None), "a text"),
            ("activate", activate is None or callable(activate), "a function"),
            ("remind_days", days is not None and days >= 0, "a whole number from 0"),
            ("renews", isinstance(renews, bool), "True or False"),
            ("deactivate", deactivate is None or callable(deactivate), "a function"),
            ("icon", isinstance(icon, str | os.PathLike | None), "the path of a PNG file"),
            ("offers_servers", isinstance(offers_servers, bool), "True or False"),
        ):
            if not is_right:
                given = quoted(getattr(self, member))
                raise ConfigError(f"The {member} of a Product must be {rule}, got {given}.")
        if renews and activate is None:
            raise ConfigError("A Product with renews=True needs activate, which it calls to renew.")


def find_support_link(product: Product) -> str:
    """Return the address that opens the product's support; empty if that is only a text."""
    support = (product.support or "").strip()
    if re.fullmatch(r"[\w.+-]+@[\w.-]+", support):
        return f"mailto:{support}"
    return support if is_link(support) else ""
