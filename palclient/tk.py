"""Get a license in a Tk program. ``docs/howto/desktop.md`` has an example."""

from __future__ import annotations

import tkinter as tk
from functools import partial
from typing import Any

from palclient.client.lease import Lease
from palclient.dialog.loop import run_dialog
from palclient.dialog.reminder import Reminder
from palclient.dialog.states import Acquisition
from palclient.dialog.tk_view import TkView, repeat_in_tk
from palclient.product import Product


def acquire(
    parent: tk.Misc | None,
    feature: str,
    *,
    title: str | None = None,
    product: Product | None = None,
    **arguments: Any,
) -> Lease | None:
    """Check out ``feature``, with a dialog if that takes over half a second or needs the user.

    Call it on the thread of the windows. It returns when it is done, and runs the event loop
    meanwhile.

    Args:
        parent: A widget of the window that the dialog belongs to, or None.
        feature: The name in the license file.
        title: The title of the dialog.
        product: Adds the name of the program, buying, activation by key, whom to ask, and a daily
            reminder in the last days of a trial or a local license. With ``renews=True`` the keys
            are renewed, and the user is reminded, for as long as the lease lives.
        **arguments: Those of ``palclient.checkout``, but ``offline`` defaults to ``"prefer"``, and
            ``wait`` to None: the user stays in the queue until a seat is free or they cancel.

    Returns:
        The lease, or None if the user gives up or ``parent`` is destroyed. No seat is held then.

    Raises:
        ConfigError: An argument is invalid. All other errors are shown to the user.
    """
    acquisition = Acquisition(feature, title, arguments, product)
    lease = run_dialog(partial(TkView, parent), acquisition)
    if lease is not None and acquisition.product.renews:
        repeat_in_tk(parent, Reminder(acquisition, partial(TkView, parent, is_modal=False)).step)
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
    windows. It returns when the user closes the window, and runs the event loop meanwhile.

    Args:
        parent: A widget of the window that the dialog belongs to, or None.
        lease: From ``acquire``, or from any blocking checkout.
        title: The title of the dialog.
        product: As for ``acquire``.

    Raises:
        ConfigError: An argument is invalid. All other errors are shown to the user.
    """
    run_dialog(partial(TkView, parent), Acquisition.of_lease(lease, title, product))
