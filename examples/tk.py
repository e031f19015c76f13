"""Sketch, a complete Tk application: trial, purchase, floating seats, borrowing and idle timeout.

Run it as ``python examples/tk.py [SERVERNAME [PUBLISHER_KEY]]``, with "" for no server. A real
application would omit ``servers`` and hard-code the publisher key.
"""

import ctypes
import sys
import tkinter as tk
from pathlib import Path
from tkinter import ttk

from activation import activate, deactivate
from platformdirs import user_data_path

from palclient import Product, install_signal_handlers
from palclient.tk import acquire, show_license

SKETCH = Product(
    name="Sketch",
    buy_url="https://shop.example/buy?computer={computer_id}",
    support="help@shop.example",
    activate=activate,
    deactivate=deactivate,
    renews=True,
    icon=Path(__file__).with_name("sketch.png"),
)


def main(servers: str = "", *keys: str) -> None:
    """Run a text editor that is read-only unless its lease is valid."""
    if sys.platform == "win32":
        # Call this before creating a window, or it will be blurry on high-DPI screens.
        ctypes.windll.shcore.SetProcessDpiAwareness(1)
    root = tk.Tk()
    install_signal_handlers()  # after Tk(), which replaces the handlers on macOS
    if sys.platform == "linux":
        ttk.Style().theme_use("clam")
    text = tk.Text(root, state="disabled")
    text.pack(expand=True, fill="both")
    lease = acquire(
        root,
        "SKETCH",
        version="1",
        product=SKETCH,
        app="Sketch",
        servers=servers or None,
        publisher_keys=keys,
        license_file=user_data_path("Sketch", appauthor=False) / "license.lic" if keys else None,
        trial_file=Path(__file__).with_name("trial.lic") if keys else None,
    )
    if lease is None:
        return
    bar = tk.Menu(root)
    root["menu"] = bar
    menu = tk.Menu(bar, tearoff=False)
    bar.add_cascade(label="Help", menu=menu)
    menu.add_command(label="License...", command=lambda: show_license(root, lease, product=SKETCH))

    def poll_lease() -> None:
        text.configure(state="normal" if lease.valid else "disabled")
        root.title("Sketch" if lease.valid else "Sketch (no license)")
        root.after(100, poll_lease)

    for activity in ("<Key>", "<Button>"):
        root.bind_all(activity, lambda _: lease.touch(), add=True)
    with lease:
        lease.touch()  # Start the idle timer, in case nobody ever uses the window.
        poll_lease()
        root.mainloop()


if __name__ == "__main__":
    main(*sys.argv[1:])
