"""The license dialog in Qt, on PySide6 or PyQt6.

Qt is taken from the modules that the application has imported: PyInstaller refuses a program whose
import statements name both.
"""

from __future__ import annotations

import sys
from collections import deque
from contextlib import suppress
from itertools import pairwise
from typing import Any

from palclient.dialog.page import Action, Page, choose_problem_color
from palclient.errors import ConfigError

WIDTH_CHARS, TABLE_ROWS = 58, 5
_ICONS = {"information": "Information", "warning": "Warning", "error": "Critical"}
_applications: list[object] = []
# PySide6 refuses a second application with "Please destroy the ... singleton", and names the class
# of the first. That one has to stay, since a program may go on to use it.
_OWN_APPLICATION = (
    "QApplication of the license dialog (create yours before acquire, or take this one from the"
    " method instance() of QApplication)"
)


def _find_binding() -> tuple[Any, Any]:
    """Return QtCore and QtWidgets, with a QApplication."""
    names = [name for name in ("PySide6", "PyQt6") if f"{name}.QtWidgets" in sys.modules]
    if not names:
        raise ConfigError(
            "The license dialog needs Qt. Import QtWidgets of PySide6 or PyQt6 first."
        )
    found = [(sys.modules[f"{name}.QtCore"], sys.modules[f"{name}.QtWidgets"]) for name in names]
    core, widgets = next((each for each in found if each[0].QCoreApplication.instance()), found[0])
    application = core.QCoreApplication.instance()
    if application is None:
        _applications.append(type(_OWN_APPLICATION, (widgets.QApplication,), {})(sys.argv))
    elif not isinstance(application, widgets.QApplication):
        raise ConfigError(
            f"The license dialog needs a QApplication, not a {type(application).__name__}."
        )
    return core, widgets


class QtView:
    """See ``View``."""

    def __init__(self, parent: Any) -> None:
        self.pressed: deque[Action] = deque()
        self._core, self._widgets = _find_binding()
        self._parent = parent
        self._was_visible = parent is not None and parent.window().isVisible()
        self._window: _Window | None = None

    def run_events(self, duration_ms: int) -> bool:
        """See ``View``."""
        loop, timer = self._core.QEventLoop(), self._core.QTimer()
        timer.timeout.connect(loop.quit)
        timer.start(duration_ms)
        # -1: the application has been told to end.
        is_running = loop.exec() != -1
        timer.stop()
        try:
            is_visible = self._parent is not None and self._parent.window().isVisible()
        except RuntimeError:  # Qt has deleted the parent
            return False
        return bool(is_running and (is_visible or not self._was_visible))

    def draw(self, title: str, page: Page) -> None:
        """See ``View``."""
        if self._window is None:
            self._window = _Window(self._core, self._widgets, self._parent, self.pressed)
            self._window.dialog.setWindowTitle(title)
        self._window.draw(page)

    def read_field(self) -> str:
        """See ``View``."""
        return self._window.read_field() if self._window else ""

    def ask_for_file(self, title: str) -> str:
        """See ``View``."""
        assert self._window is not None
        path, _ = self._widgets.QFileDialog.getOpenFileName(self._window.dialog, title)
        with suppress(RuntimeError):  # it was deleted with its parent
            self._window.dialog.activateWindow()
        return str(path)

    def copy(self, text: str) -> None:
        """See ``View``."""
        self._widgets.QApplication.clipboard().setText(text)

    def paste(self) -> str:
        """See ``View``."""
        return str(self._widgets.QApplication.clipboard().text())

    def close(self) -> None:
        """See ``View``."""
        if self._window is None:
            return
        dialog = self._window.dialog
        try:
            dialog.hide()
            dialog.deleteLater()
        except RuntimeError:  # it was deleted with its parent
            return
        # Now, since the application's event loop may not run yet.
        deletion = self._core.QEvent.Type.DeferredDelete
        self._core.QCoreApplication.sendPostedEvents(dialog, deletion.value)


class _Window:
    """The widgets of all pages; `draw` hides those that a page does not need."""

    def __init__(self, core: Any, widgets: Any, parent: Any, pressed: deque[Action]) -> None:
        self._qt, self._widgets, self._pressed = core.Qt, widgets, pressed
        self._page: Page | None = None
        self.dialog = dialog = widgets.QDialog(parent)
        dialog.setModal(True)
        # It may be the only window so far: its end must not end the application.
        dialog.setAttribute(self._qt.WidgetAttribute.WA_QuitOnClose, False)
        dialog.setFocusPolicy(self._qt.FocusPolicy.ClickFocus)
        dialog.rejected.connect(self._cancel)
        metrics = dialog.fontMetrics()
        self._width, gap = metrics.horizontalAdvance("0") * WIDTH_CHARS, metrics.height() * 2 // 3
        grid = widgets.QGridLayout(dialog)
        grid.setSizeConstraint(widgets.QLayout.SizeConstraint.SetFixedSize)
        grid.setContentsMargins(*[gap * 3 // 2] * 4)
        grid.setSpacing(gap * 3 // 2)
        self._icon = widgets.QLabel()
        grid.addWidget(self._icon, 0, 0, self._qt.AlignmentFlag.AlignTop)
        body = widgets.QVBoxLayout()
        body.setSpacing(gap)
        self._gap = gap
        grid.addLayout(body, 0, 1)
        self._add_parts(body)
        self._footer = widgets.QHBoxLayout()
        self._footer.setSpacing(gap // 2)
        self._footer.setContentsMargins(0, gap // 2, 0, 0)
        grid.addLayout(self._footer, 1, 0, 1, 2)
        self._footer.addStretch()
        self._buttons: dict[Action, Any] = {}
        self._in_rows: list[Any] = []

    def _add_parts(self, body: Any) -> None:
        widgets = self._widgets
        self._heading, self._text = self._make_label(), self._make_label()
        self._status, self._note, self._problem = (self._make_label() for _ in range(3))
        large = self._heading.font()
        large.setBold(True)
        if large.pointSizeF() > 0:
            large.setPointSizeF(large.pointSizeF() * 1.2)
        self._heading.setFont(large)
        if color := choose_problem_color(self.dialog.palette().window().color().getRgb()[:3]):
            self._problem.setStyleSheet(f"color: {color}")
        self._field_label = self._make_label(wraps=False)
        self._entry, self._choice = widgets.QLineEdit(), widgets.QComboBox()
        self._form = self._make_row(self._field_label, self._entry, self._choice)
        self._form.layout().setStretchFactor(self._choice, 1)
        self._offers = self._make_row()
        self._offers.layout().addStretch()
        self._facts, self._contacts = self._make_grid(), self._make_grid()
        self._line = widgets.QFrame()
        self._line.setFrameShape(widgets.QFrame.Shape.HLine)
        self._line.setFrameShadow(widgets.QFrame.Shadow.Sunken)
        self._table = table = widgets.QTreeWidget()
        table.setColumnCount(3)
        table.setRootIsDecorated(False)
        table.setFixedHeight((table.fontMetrics().height() + 3) * (TABLE_ROWS + 1) + 6)
        for column in (0, 1):
            table.setColumnWidth(column, int(self._width * 0.27))
        self._bar = widgets.QProgressBar()
        self._bar.setRange(0, 0)
        self._bar.setTextVisible(False)
        self._bar.setFixedHeight(self.dialog.fontMetrics().height() * 2 // 3)
        parts = (self._heading, self._text, self._facts, self._form, self._offers, table, self._bar)
        for part in (*parts, self._status, self._note, self._problem, self._line, self._contacts):
            body.addWidget(part)

    def _make_grid(self) -> Any:
        rows = self._widgets.QWidget()
        grid = self._widgets.QGridLayout(rows)
        grid.setContentsMargins(0, 0, 0, 0)
        grid.setHorizontalSpacing(self._gap)
        grid.setVerticalSpacing(self._gap // 2)
        grid.setColumnStretch(1, 1)
        return rows

    def _make_label(self, *, wraps: bool = True) -> Any:
        label = self._widgets.QLabel()
        label.setTextFormat(self._qt.TextFormat.PlainText)
        label.setWordWrap(wraps)
        if wraps:
            label.setMinimumWidth(self._width)
        return label

    def _make_row(self, *parts: Any) -> Any:
        row = self._widgets.QWidget()
        layout = self._widgets.QHBoxLayout(row)
        layout.setContentsMargins(0, 0, 0, 0)
        layout.setSpacing(self._gap // 2)
        for part in parts:
            layout.addWidget(part)
        return row

    def draw(self, page: Page) -> None:
        old, self._page = self._page, page
        style = self.dialog.style()
        icon = getattr(self._widgets.QStyle.StandardPixmap, f"SP_MessageBox{_ICONS[page.icon]}")
        self._icon.setPixmap(style.standardIcon(icon).pixmap(36, 36))
        for label, text in (
            (self._heading, page.heading),
            (self._text, page.text),
            (self._status, page.status),
            (self._note, page.note),
            (self._problem, page.problem),
        ):
            label.setText(text)
            label.setVisible(bool(text))
        for part, content in (
            (self._facts, page.facts),
            (self._form, page.field),
            (self._offers, page.offers),
            (self._table, page.holders),
            (self._bar, page.is_busy),
            (self._line, page.contacts),
            (self._contacts, page.contacts),
        ):
            part.setVisible(bool(content))
        if old is None or old.holders != page.holders:
            self._fill_table(page)
        if old is None or (old.facts, old.contacts) != (page.facts, page.contacts):
            self._fill_rows(page)
        if old is None or (old.turn, old.field) != (page.turn, page.field):
            self._fill_field(page, is_new=old is None or old.turn != page.turn)
        if old is None or (old.turn, old.buttons) != (page.turn, page.buttons):
            last = self.dialog.focusWidget()
            focused = next((key for key, each in self._buttons.items() if each is last), None)
            self._make_buttons(page)
            self._show_buttons(page)
            if focused is not None and page.keeps_focus(old, focused):
                self._buttons[focused].setFocus()
            else:
                self._set_focus(page)
        if not self.dialog.isVisible():
            self.dialog.show()
            self.dialog.activateWindow()
            self._set_focus(page)

    def read_field(self) -> str:
        return str(self._choice.currentText() if self._entry.isHidden() else self._entry.text())

    def _fill_rows(self, page: Page) -> None:
        while self._in_rows:
            _remove(self._in_rows.pop())
        for part, rows in ((self._facts, page.facts), (self._contacts, page.contacts)):
            for number, row in enumerate(rows):
                label, value = self._make_label(wraps=False), self._make_label(wraps=False)
                label.setText(row.label)
                value.setText(row.value)
                value.setWordWrap(True)
                value.setTextInteractionFlags(self._qt.TextInteractionFlag.TextSelectableByMouse)
                part.layout().addWidget(label, number, 0)
                part.layout().addWidget(value, number, 1)
                self._in_rows += label, value

    def _fill_field(self, page: Page, *, is_new: bool) -> None:
        if (field := page.field) is None:
            return
        self._field_label.setText(field.label)
        self._entry.setVisible(not field.choices)
        self._choice.setVisible(bool(field.choices))
        (self._choice if field.choices else self._entry).setAccessibleName(field.label)
        chosen = self._choice.currentText()
        self._choice.clear()
        self._choice.addItems(list(field.choices))
        self._choice.setCurrentText(field.text if is_new or chosen not in field.choices else chosen)
        modes = self._widgets.QLineEdit.EchoMode
        self._entry.setEchoMode(modes.Password if field.is_secret else modes.Normal)
        self._entry.setText(field.text)
        self._entry.selectAll()

    def _fill_table(self, page: Page) -> None:
        bar = self._table.verticalScrollBar()
        scrolled = bar.value()
        self._table.clear()
        self._table.setHeaderLabels(list(page.columns))
        for row in page.holders:
            self._widgets.QTreeWidgetItem(self._table, list(row))
        bar.setValue(scrolled)

    def _make_buttons(self, page: Page) -> None:
        for button in self._buttons.values():
            _remove(button)
        self._buttons = {action: self._make_button(action) for action in page.buttons}
        if page.field is not None and page.field.action is not None:
            self._form.layout().addWidget(self._buttons[page.field.action])
        for action in reversed(page.offers):
            self._offers.layout().insertWidget(0, self._buttons[action])
        for number, row in enumerate(page.contacts):
            if row.action is not None:
                self._contacts.layout().addWidget(self._buttons[row.action], number, 2)
        for action in reversed(page.aids):
            self._footer.insertWidget(0, self._buttons[action])
        for action in page.answers:
            self._footer.addWidget(self._buttons[action])

    def _show_buttons(self, page: Page) -> None:
        # A layout would show them a moment later, and until then they could not take the focus.
        for widget in (*self._buttons.values(), *self._in_rows):
            widget.show()
        inputs = (self._entry, self._choice, self._table)
        for first, second in pairwise((*inputs, *self._buttons.values())):
            self.dialog.setTabOrder(first, second)
        if page.default is not None:
            self._buttons[page.default].setDefault(True)

    def _make_button(self, action: Action) -> Any:
        button, pressed = self._widgets.QPushButton(action.label.replace("&", "&&")), self._pressed
        # On a page without a default, Qt would make the first button that of Enter.
        button.setAutoDefault(self._page is not None and self._page.default is not None)
        button.clicked.connect(lambda *_: pressed.append(action))
        return button

    def _set_focus(self, page: Page) -> None:
        """Start on the field or the default button. Never on Cancel: the user may be typing."""
        if page.starts_in_field:
            self._entry.setFocus()
        else:
            (self.dialog if page.default is None else self._buttons[page.default]).setFocus()

    def _cancel(self) -> None:
        assert self._page is not None
        self._pressed.append(self._page.cancel)


def _remove(widget: Any) -> None:
    widget.hide()
    widget.deleteLater()
