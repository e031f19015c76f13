"""The part of the Tk dialog that scrolls if a page is too high for the screen."""

from __future__ import annotations

import tkinter as tk
from tkinter import ttk

from palclient.dialog.views.tk.style import DialogTheme


class BodyViewport:
    """Displays the frame ``body`` at the top of ``toplevel``, with a scrollbar if necessary."""

    def __init__(self, toplevel: tk.Toplevel, theme: DialogTheme) -> None:
        self._line_height = theme.line_height
        self._height = 0
        self._offset = 0
        self._body_size = (0, 0)
        self._frame = tk.Frame(toplevel, background=theme.colors.surface)
        self._frame.pack(fill="both")
        margin = theme.line_height * 3 // 2
        self.body = tk.Frame(self._frame, background=theme.colors.surface, padx=margin, pady=margin)
        self.body.place(relwidth=1)
        self._scrollbar = ttk.Scrollbar(
            self._frame,
            command=self._on_scrollbar,
            takefocus=False,
            style=theme.get_style_name("Bar", "Vertical.TScrollbar"),
        )
        toplevel.bind("<FocusIn>", lambda event: self.reveal(event.widget))
        for sequence in ("<Prior>", "<Next>", "<MouseWheel>", "<Button-4>", "<Button-5>"):
            toplevel.bind(sequence, self._on_scroll_input, add=True)

    def is_outdated(self) -> bool:
        """Return whether the body's size has changed since the last `resize`."""
        return self._body_size != (self.body.winfo_reqwidth(), self.body.winfo_reqheight())

    def resize(self, max_height: int) -> None:
        """Adopt the size of the body, up to ``max_height``."""
        self._body_size = (self.body.winfo_reqwidth(), self.body.winfo_reqheight())
        self._height = max(1, min(self.body.winfo_reqheight(), max_height))
        self._frame.configure(width=self.body.winfo_reqwidth(), height=self._height)
        if self._height < self.body.winfo_reqheight():
            self._scrollbar.place(relx=1, relheight=1, anchor="ne")
        else:
            self._scrollbar.place_forget()
        self.scroll_to(self._offset)

    def scroll_to(self, offset: int) -> None:
        """Scroll so that ``offset`` pixels of the body are above the visible part."""
        body_height = self.body.winfo_reqheight()
        self._offset = max(0, min(offset, body_height - self._height))
        self.body.place(y=-self._offset)
        self._scrollbar.set(self._offset / body_height, (self._offset + self._height) / body_height)

    def reveal(self, widget: tk.Misc | str) -> None:
        """Scroll ``widget`` into view, if it is part of the body."""
        # For a drop-down list's popup, tkinter passes a path name instead of a widget.
        if isinstance(widget, tk.Misc) and str(widget).startswith(f"{self.body}."):
            top = widget.winfo_rooty() - self.body.winfo_rooty()
            bottom = top + widget.winfo_height()
            self.scroll_to(min(top, max(self._offset, bottom - self._height)))

    def _on_scrollbar(self, command: str, amount: str, _unit: str = "") -> None:
        if command == "moveto":
            self.scroll_to(round(float(amount) * self.body.winfo_reqheight()))
        else:
            self._scroll_by(float(amount))

    def _on_scroll_input(self, event: tk.Event[tk.Misc]) -> None:
        if isinstance(event.widget, ttk.Treeview | ttk.Combobox):
            return  # These widgets handle the event themselves.
        # X11 reports the mouse wheel as buttons 4 and 5.
        is_downward = event.keysym == "Next" or event.num == 5 or event.delta < 0
        self._scroll_by(1 if is_downward else -1)

    def _scroll_by(self, steps: float) -> None:
        self.scroll_to(self._offset + round(steps * 3 * self._line_height))
