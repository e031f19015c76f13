"""The license dialog in Tk.

It uses no ``Variable``, ``Font`` or ``PhotoImage`` of its own: their finalizers call Tcl, from
whichever thread collects the garbage.
"""

from __future__ import annotations

import sys
import tkinter as tk
from collections import deque
from contextlib import suppress
from functools import partial
from tkinter import filedialog, font, ttk

from palclient.dialog.icons import draw_icon
from palclient.dialog.page import Action, Page, Row, choose_problem_color

WIDTH_CHARS, TABLE_ROWS = 58, 5
# Tcl aborts the process if an interpreter is freed on another thread, as the garbage collector may
# do. So those that were made here stay until the end.
_interpreters: list[object] = []


class TkView:
    """See ``View``. Without a parent it uses the default root, or a hidden one of its own."""

    def __init__(self, parent: tk.Misc | None) -> None:
        self.pressed: deque[Action] = deque()
        parent = parent or getattr(tk, "_default_root", None)
        self._own_root = None if parent else _make_root()
        owner = parent or self._own_root
        assert owner is not None
        self._owner = owner.winfo_toplevel()
        self._window: _Window | None = None
        # Tcl reports each callback that has failed to this command.
        handler = self._owner.tk.eval("lindex [interp bgerror {}] 0")
        self._trace = ("execution", handler, "enter", "lappend ::palclient_failed")
        self._owner.tk.call("trace", "add", *self._trace)

    def run_events(self, duration_ms: int) -> bool:
        """See ``View``."""
        tcl = self._owner.tk
        tcl.eval(f"after {duration_ms} {{set ::palclient_tick 1}}; vwait ::palclient_tick")
        if tcl.eval("info exists ::palclient_failed") == "1":
            self._raise_exit()
        with suppress(tk.TclError):  # the application is destroyed
            if self._window is None:
                return bool(self._owner.winfo_exists())
            return self._window.tick()
        self._raise_exit()
        return False

    def _raise_exit(self) -> None:
        """Raise the SystemExit of a callback, which tkinter keeps for the end of ``mainloop``."""
        tcl = self._owner.tk
        tcl.eval("unset -nocomplain ::palclient_failed")
        # It ends at once, since it runs only while there are more windows than this.
        tcl.mainloop(2**31 - 1)
        # Its end has made tkinter refuse other threads, although an outer loop may still run.
        tcl.willdispatch()

    def draw(self, title: str, page: Page) -> None:
        """See ``View``."""
        if self._window is None:
            self._window = _Window(self._owner, title, self.pressed)
        self._window.draw(page)

    def read_field(self) -> str:
        """See ``View``."""
        return self._window.field.get() if self._window else ""

    def ask_for_file(self, title: str) -> str:
        """See ``View``."""
        assert self._window is not None
        with suppress(tk.TclError):
            return str(filedialog.askopenfilename(parent=self._window.top, title=title) or "")
        return ""

    def copy(self, text: str) -> None:
        """See ``View``."""
        self._owner.clipboard_clear()
        self._owner.clipboard_append(text)
        if sys.platform == "win32":
            from palclient.platforms.windows.clipboard import keep_text

            keep_text()

    def paste(self) -> str:
        """See ``View``."""
        with suppress(tk.TclError):  # it has no text
            return self._owner.clipboard_get()
        return ""

    def close(self) -> None:
        """See ``View``."""
        with suppress(tk.TclError):
            self._owner.tk.call("trace", "remove", *self._trace)
        with suppress(tk.TclError):
            if self._window is not None:
                self._window.close()
        if self._own_root is not None:
            with suppress(tk.TclError):
                self._own_root.destroy()


def _make_root() -> tk.Tk:
    root = tk.Tk()
    root.withdraw()
    _interpreters.append(root.tk)
    return root


class _Window:
    """The widgets of all pages; `draw` hides those that a page does not need."""

    def __init__(self, owner: tk.Tk | tk.Toplevel, title: str, pressed: deque[Action]) -> None:
        self._owner, self._pressed = owner, pressed
        self._page: Page | None = None
        self._old_grab = owner.tk.call("grab", "current", owner)
        self._old_focus = owner.tk.call("focus", "-lastfor", owner)
        self._is_modal = False
        self.top = top = tk.Toplevel(owner)
        top.withdraw()
        top.title(title)
        top.resizable(width=False, height=False)
        # The dialog of a hidden window would be hidden, too.
        if owner.winfo_viewable():
            top.transient(owner)
        top.protocol("WM_DELETE_WINDOW", self._cancel)
        top.bind("<Escape>", lambda _: self._cancel())
        for key in ("<Return>", "<KP_Enter>"):
            top.bind(key, self._enter)
        usual = font.nametofont("TkDefaultFont", top)
        self._width, self._gap = (
            usual.measure("0") * WIDTH_CHARS,
            usual.metrics("linespace") * 2 // 3,
        )
        frame = ttk.Frame(top, padding=self._gap * 3 // 2)
        frame.pack(fill="both", expand=True)
        frame.columnconfigure(1, weight=1, minsize=self._width)
        self._icon = ttk.Label(frame)
        self._image = f"palclient{id(self)}"
        background = ttk.Style(frame).lookup("TLabel", "background") or top["background"]
        self._shade = tuple(value >> 8 for value in frame.winfo_rgb(background))
        self._icon.grid(row=0, column=0, rowspan=9, sticky="n", padx=(0, self._gap * 3 // 2))
        large = (usual.actual("family"), round(usual.actual("size") * 1.2), "bold")
        self._heading = ttk.Label(frame, font=large, wraplength=self._width)
        self._heading.grid(row=0, column=1, sticky="ew")
        self._add_parts(frame)
        self._footer = ttk.Frame(frame)
        self._footer.grid(row=99, column=0, columnspan=2, sticky="ew", pady=(self._gap * 2, 0))
        self._buttons: dict[Action, ttk.Button] = {}
        self._in_rows: list[ttk.Label] = []

    def _add_parts(self, frame: ttk.Frame) -> None:
        """Create what lies between the heading and the buttons, in the order of the Tab key."""
        self._text = ttk.Label(frame, wraplength=self._width)
        self._facts = ttk.Frame(frame)
        self._form = ttk.Frame(frame)
        self._form.columnconfigure(1, weight=1)
        self._field_label = ttk.Label(self._form)
        self._field_label.grid(row=0, column=0, padx=(0, self._gap))
        self._entry, self._choice = (
            ttk.Entry(self._form),
            ttk.Combobox(self._form, state="readonly"),
        )
        for each in (self._entry, self._choice):
            each.grid(row=0, column=1, sticky="ew", ipady=self._gap // 4)
        # The arrow of Tk 8.6 does not grow with the font.
        ttk.Style(frame).configure("Palclient.TCombobox", arrowsize=self._gap * 4 // 3)
        self._choice.configure(style="Palclient.TCombobox")
        self.field = self._entry
        self._offers = ttk.Frame(frame)
        self._list = ttk.Frame(frame)
        self._table = ttk.Treeview(
            self._list, columns=(0, 1, 2), show="headings", height=TABLE_ROWS
        )
        # The rows of Tk 8.6 do not grow with the font.
        ttk.Style(frame).configure("Palclient.Treeview", rowheight=self._gap * 2)
        self._table.configure(style="Palclient.Treeview")
        bar = ttk.Scrollbar(self._list, command=self._table.yview, takefocus=False)
        self._table.configure(yscrollcommand=bar.set)
        for column, share in enumerate((0.27, 0.27, 0.4)):
            self._table.column(column, width=int(self._width * share))
        bar.pack(side="right", fill="y")
        self._table.pack(fill="both", expand=True)
        self._bar = ttk.Progressbar(frame, mode="indeterminate")
        self._status = ttk.Label(frame, wraplength=self._width)
        self._note = ttk.Label(frame, wraplength=self._width)
        self._problem = ttk.Label(frame, wraplength=self._width)
        self._problem.configure(foreground=choose_problem_color(self._shade))
        self._line, self._contacts = ttk.Separator(frame), ttk.Frame(frame)
        for rows in (self._facts, self._contacts):
            rows.columnconfigure(1, weight=1)
        parts = (self._text, self._facts, self._form, self._offers, self._list, self._bar)
        below = (self._status, self._note, self._problem, self._line, self._contacts)
        for row, part in enumerate((*parts, *below), start=1):
            part.grid(row=row, column=1, sticky="new", pady=(self._gap, 0))

    def draw(self, page: Page) -> None:
        old, self._page = self._page, page
        if old is None or old.icon != page.icon:
            self.top.tk.call("image", "create", "photo", self._image)
            pixels = draw_icon(page.icon, self._gap * 10 // 3, self._shade)
            self.top.tk.call(self._image, "put", pixels)
            self._icon.configure(image=self._image)
        self._heading.configure(text=page.heading)
        for label, text in (
            (self._text, page.text),
            (self._status, page.status),
            (self._note, page.note),
            (self._problem, page.problem),
        ):
            label.configure(text=text)
            _show(label, is_shown=bool(text))
        for part, content in (
            (self._facts, page.facts),
            (self._form, page.field),
            (self._offers, page.offers),
            (self._list, page.holders),
            (self._bar, page.is_busy),
            (self._line, page.contacts),
            (self._contacts, page.contacts),
        ):
            _show(part, is_shown=bool(content))
        if old is None or old.holders != page.holders:
            self._fill_table(page)
        if old is None or (old.facts, old.contacts) != (page.facts, page.contacts):
            self._fill_rows(page)
        if old is None or (old.turn, old.field) != (page.turn, page.field):
            self._fill_field(page, is_new=old is None or old.turn != page.turn)
        if old is None or (old.turn, old.buttons) != (page.turn, page.buttons):
            last = str(self.top.tk.call("focus", "-lastfor", self.top))
            focused = next((key for key, each in self._buttons.items() if str(each) == last), None)
            self._make_buttons(page)
            # Until a widget is laid out it cannot have the focus, and keys would be lost.
            self.top.update_idletasks()
            if focused is not None and page.keeps_focus(old, focused):
                self._buttons[focused].focus_set()
            else:
                self._find_focus().focus_set()
        if old is None:
            self._appear()

    def _fill_rows(self, page: Page) -> None:
        while self._in_rows:
            self._in_rows.pop().destroy()
        for frame, rows in ((self._facts, page.facts), (self._contacts, page.contacts)):
            for number, row in enumerate(rows):
                self._add_row(frame, number, row)

    def _add_row(self, frame: ttk.Frame, number: int, row: Row) -> None:
        label = ttk.Label(frame, text=row.label)
        value = ttk.Label(
            frame, text=row.value, wraplength=self._width * (5 if row.action else 7) // 10
        )
        top = "" if row.action else "n"
        label.grid(row=number, column=0, sticky=f"{top}w", padx=(0, self._gap), pady=self._gap // 5)
        value.grid(row=number, column=1, sticky="w", pady=self._gap // 5)
        self._in_rows += label, value

    def _fill_field(self, page: Page, *, is_new: bool) -> None:
        if (field := page.field) is None:
            return
        self._field_label.configure(text=field.label)
        self.field = self._choice if field.choices else self._entry
        for each in (self._entry, self._choice):
            _show(each, is_shown=each is self.field)
        if field.choices:
            self._choice.configure(values=field.choices)
            if is_new or self._choice.get() not in field.choices:
                self._choice.set(field.text)
                # Tk would keep as many characters selected as the former choice had.
                self._choice.selection_clear()
        else:
            self._entry.configure(show="\N{BULLET}" if field.is_secret else "")
            self._entry.delete(0, "end")
            self._entry.insert(0, field.text)
            self._entry.selection_range(0, "end")

    def _fill_table(self, page: Page) -> None:
        scrolled = self._table.yview()[0]
        self._table.delete(*self._table.get_children())
        for column, heading in enumerate(page.columns):
            self._table.heading(column, text=heading, anchor="w")
        for row in page.holders:
            # Not ``insert``: some Pythons quote its values as a script, which changes backslashes.
            self.top.tk.call(self._table, "insert", "", "end", "-values", row)
        if page.holders:
            self._table.focus(self._table.get_children()[0])
        self._table.yview_moveto(scrolled)

    def _make_buttons(self, page: Page) -> None:
        for button in self._buttons.values():
            button.destroy()
        self._buttons, half = {}, self._gap // 2

        def add(frame: ttk.Frame, action: Action) -> ttk.Button:
            self._buttons[action] = ttk.Button(
                frame,
                text=action.label,
                default="active" if action is page.default else "normal",
                command=partial(self._pressed.append, action),
            )
            return self._buttons[action]

        if page.field is not None and page.field.action is not None:
            add(self._form, page.field.action).grid(row=0, column=2, padx=(half, 0))
        for action in page.offers:
            add(self._offers, action).pack(side="left", padx=(0, half))
        for number, row in enumerate(page.contacts):
            if row.action is not None:
                add(self._contacts, row.action).grid(row=number, column=2, sticky="ew", pady=1)
        for action in page.aids:
            add(self._footer, action).pack(side="left", padx=(0, half))
        # Created from left to right for the Tab key, and packed from the right edge.
        for button in reversed([add(self._footer, action) for action in page.answers]):
            button.pack(side="right", padx=(half, 0))

    def _find_focus(self) -> tk.Misc:
        """Return the widget that a page starts on. Never Cancel: the user may be typing."""
        assert self._page is not None
        if self._page.starts_in_field:
            return self.field
        return self.top if self._page.default is None else self._buttons[self._page.default]

    def _appear(self) -> None:
        top, owner = self.top, self._owner
        top.update_idletasks()
        x, y, width, height = 0, 0, top.winfo_screenwidth(), top.winfo_screenheight()
        if owner.winfo_viewable():
            x, y = owner.winfo_rootx(), owner.winfo_rooty()
            width, height = owner.winfo_width(), owner.winfo_height()
        # A second screen has negative places, but a small owner must not push it off the first.
        left = max(min(x, 0), x + (width - top.winfo_reqwidth()) // 2)
        top.geometry(f"+{left}+{max(min(y, 0), y + (height - top.winfo_reqheight()) // 3)}")
        top.deiconify()

    def tick(self) -> bool:
        """Move the bar, and take the input once on the screen; return whether the window exists."""
        if not self.top.winfo_exists():
            return False
        # Not ``start``: its timer prints an error if the application is destroyed.
        self._bar.step(1.5)
        if not self._is_modal and self.top.winfo_viewable():
            self._is_modal = True
            # The window may have had the keyboard for a moment, and a Tab has moved the focus.
            last = self.top.focus_lastfor()
            (last if last and last is not self.top else self._find_focus()).focus_force()
            with suppress(tk.TclError):  # another program has the pointer
                self.top.grab_set()
        return True

    def _cancel(self) -> None:
        assert self._page is not None
        self._pressed.append(self._page.cancel)

    def _enter(self, event: tk.Event[tk.Misc]) -> None:
        assert self._page is not None
        if isinstance(event.widget, ttk.Button):
            event.widget.invoke()
        elif event.widget is self._choice and self._page.field and self._page.field.action:
            self._pressed.append(self._page.field.action)
        elif self._page.default is not None:
            self._pressed.append(self._page.default)

    def close(self) -> None:
        self.top.destroy()
        self._owner.tk.call("image", "delete", self._image)
        if self._old_focus:
            self._owner.tk.call("focus", self._old_focus)
        if self._old_grab:
            self._owner.tk.call("grab", "set", self._old_grab)


def _show(widget: ttk.Widget, *, is_shown: bool) -> None:
    if is_shown:
        widget.grid()
    else:
        widget.grid_remove()
