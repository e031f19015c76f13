"""A Tk program that holds a seat while its window is open.

Events of the client arrive on another thread. They pass through a queue that the window reads.

    python examples/tk.py [SERVERNAME]
"""

import queue
import sys
import threading
import tkinter as tk

import palclient
from palclient import Acquired, Client, ClientClosed, Event, Lost, PalError, Reacquired

FEATURE = "RISK_IND80"
LOOK_MS = 50


class Window:
    """An editor that needs a seat."""

    def __init__(self, root: tk.Tk, servers: str | None = None) -> None:
        self.root = root
        self.text = tk.Text(root, state="disabled")
        self.text.pack(expand=True, fill="both")
        self.says = tk.StringVar(root, "Waiting for a license ...")
        tk.Label(root, textvariable=self.says).pack(side="left")
        self.cancel = tk.Button(root, text="Cancel", command=lambda: self.client.close(timeout=0))
        self.cancel.pack(side="right")
        self.events: queue.SimpleQueue[Event | str] = queue.SimpleQueue()
        self.client = Client(servers, timeout=81, on_event=self.events.put)
        threading.Thread(target=self.check_out, daemon=True).start()
        self.look()

    def check_out(self) -> None:
        """Take the seat; this may last as long as a failover."""
        try:
            self.lease = self.client.checkout(FEATURE)
        except ClientClosed:
            self.events.put("Started without a license: read-only")
        except PalError as error:
            self.events.put(error.message.partition("\n")[0])

    def look(self) -> None:
        """Show what has happened, and look again soon."""
        while not self.events.empty():
            event = self.events.get()
            if isinstance(event, Acquired | Reacquired):
                self.show_state("Licensed", "normal")
            elif isinstance(event, Lost):
                self.show_state("The license was lost", "disabled")
            elif isinstance(event, str):
                self.show_state(event, "disabled")
        self.root.after(LOOK_MS, self.look)

    def show_state(self, words: str, state: str) -> None:
        """Allow or forbid changes, and say why."""
        self.says.set(words)
        self.text.configure(state=state)  # type: ignore[call-overload]
        self.cancel.configure(state="disabled")


def main() -> None:
    """Run until the window is closed; the seat is returned when the program ends."""
    palclient.install_signal_handlers()
    root = tk.Tk()
    Window(root, *sys.argv[1:2])
    root.mainloop()


if __name__ == "__main__":
    main()
