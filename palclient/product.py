"""The product details that a publisher passes to the license dialog."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from dataclasses import dataclass, field

from palclient.errors import ConfigError
from palclient.values import as_int, quoted


def is_link(text: str) -> bool:
    """Return whether a URL is safe to open. Other URL schemes could launch applications."""
    return re.fullmatch(r"(?i:https://|mailto:)[^\s/]\S*", text) is not None and text.isprintable()


def _is_link_or_empty(value: object) -> bool:
    return not value or (isinstance(value, str) and is_link(value))


def _is_nonblank_string(value: object) -> bool:
    return isinstance(value, str) and bool(value.strip())


def _is_optional_string(value: object) -> bool:
    return isinstance(value, str | None)


def _is_optional_path(value: object) -> bool:
    return isinstance(value, str | os.PathLike | None)


def _is_optional_callable(value: object) -> bool:
    return value is None or callable(value)


def _is_non_negative_int(value: object) -> bool:
    number = as_int(value)
    return number is not None and number >= 0


def _is_bool(value: object) -> bool:
    return isinstance(value, bool)


@dataclass(frozen=True, slots=True, kw_only=True)
class Product:
    """Product details for the license dialog and for license key activation.

    Attributes:
        name: The window title, also shown instead of the feature name.
        buy_url: The ``https:`` or ``mailto:`` URL that the Buy button opens. ``{computer_id}`` is
            replaced with the computer ID. The license key is never included.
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
        """Validate each field, since callers may ignore the type annotations."""
        url = "an https: or mailto: URL without spaces"
        for field_name, is_valid, expected in (
            ("name", _is_nonblank_string, "a non-empty string"),
            ("buy_url", _is_link_or_empty, url),
            ("renew_url", _is_link_or_empty, url),
            ("support", _is_optional_string, "a string"),
            ("activate", _is_optional_callable, "a function"),
            ("remind_days", _is_non_negative_int, "a non-negative integer"),
            ("renews", _is_bool, "True or False"),
            ("deactivate", _is_optional_callable, "a function"),
            ("icon", _is_optional_path, "the path of a PNG file"),
            ("offers_servers", _is_bool, "True or False"),
        ):
            value = getattr(self, field_name)
            if not is_valid(value):
                raise ConfigError(
                    f"The {field_name} of a Product must be {expected}, got {quoted(value)}."
                )
        if self.renews and self.activate is None:
            raise ConfigError("A Product with renews=True needs an activate function for renewals.")


def find_support_link(product: Product) -> str:
    """Return a URL for the support contact, or "" if it is neither a URL nor an email address."""
    support = (product.support or "").strip()
    if re.fullmatch(r"[\w.+-]+@[\w.-]+", support):
        return f"mailto:{support}"
    return support if is_link(support) else ""
