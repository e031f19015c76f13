"""Get a license in a Tk program. ``docs/howto/desktop.md`` has an example."""

from __future__ import annotations

import os
import tkinter as tk
from collections.abc import Callable, Collection
from functools import partial

from palclient.client.lease import Lease
from palclient.dialog.loop import run_dialog, show_lease
from palclient.dialog.reminder import Reminder
from palclient.dialog.request import select_checkout_arguments
from palclient.dialog.states import Acquisition
from palclient.dialog.tk_view import TkView, may_open_reminder, repeat_in_tk
from palclient.events import Event
from palclient.models import ServerName
from palclient.product import Product


def acquire(  # noqa: D417 - ``checkout`` describes the others
    parent: tk.Misc | None,
    feature: str,
    *,
    title: str | None = None,
    product: Product | None = None,
    version: str = "0",
    count: int = 1,
    servers: str | ServerName | None = None,
    ini: str | os.PathLike[str] | None = None,
    app: str | None = None,
    ini_names: Collection[str] | None = None,
    timeout: float = 10.0,
    wait: float | None = None,
    reacquire: str = "auto",
    on_event: Callable[[Event], None] | None = None,
    publisher_keys: Collection[str] = (),
    offline: str = "prefer",
    ttl: float | None = None,
    access_key: str | None = None,
    license_file: str | os.PathLike[str] | None = None,
    trial_file: str | os.PathLike[str] | None = None,
) -> Lease | None:
    """Check out ``feature``, with a dialog if that takes over half a second or needs the user.

    Call it on the thread of the windows. It returns when it is done, and runs the event loop
    meanwhile. The arguments from ``version`` on are those of ``palclient.checkout``.

    Args:
        parent: A widget of the window that the dialog belongs to, or None.
        feature: The name in the license file.
        title: The title of the dialog.
        product: Adds the name of the program, buying, activation by key, whom to ask, and a daily
            reminder in the last days of a trial or a local license. With ``renews=True`` the keys
            are renewed, and the user is reminded, for as long as the lease lives.
        wait: Seconds to wait in the queue. By default, until a seat is free or the user cancels.
        offline: When to use a borrowed seat. By default, before contacting a server.

    Returns:
        The lease, or None if the user gives up or ``parent`` is destroyed. No seat is held then.

    Raises:
        ConfigError: An argument is invalid. All other errors are shown to the user.
    """
    acquisition = Acquisition(feature, title, select_checkout_arguments(locals()), product)
    lease = run_dialog(partial(TkView, parent), acquisition)
    if lease is not None and acquisition.product.renews:
        new_view = partial(TkView, parent, is_modal=False)
        reminder = Reminder(acquisition, new_view, partial(may_open_reminder, parent))
        repeat_in_tk(parent, reminder.step)
    return lease


def show_license(
    parent: tk.Misc | None,
    lease: Lease,
    *,
    title: str | None = None,
    product: Product | None = None,
) -> None:
    """Show the license of a lease, valid or not, and let the user change it: "Help, License".

    The user can buy, enter a license, name a server, and borrow or return a seat. That takes effect
    on ``lease``; after a failure it keeps its present license. Call it on the thread of the
    windows. It returns when the user closes the window, and runs the event loop meanwhile. If the
    window for ``lease`` is already open, it is raised instead.

    Args:
        parent: A widget of the window that the dialog belongs to, or None.
        lease: From ``acquire``, or from any blocking checkout.
        title: The title of the dialog.
        product: As for ``acquire``.

    Raises:
        ConfigError: An argument is invalid. All other errors are shown to the user.
    """
    show_lease(partial(TkView, parent), lease, title, product)
