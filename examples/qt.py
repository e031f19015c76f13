"""Sketch, a complete Qt application: trial, purchase, floating seats, borrowing and idle timeout.

Run it as ``python examples/qt.py [SERVERNAME [PUBLISHER_KEY]]``, with "" for no server. A real
application would omit ``servers`` and hard-code the publisher key.
"""

import sys
from pathlib import Path

from activation import activate, deactivate
from platformdirs import user_data_path
from PySide6.QtCore import QEvent, QObject
from PySide6.QtWidgets import QApplication, QMainWindow, QPlainTextEdit

from palclient import Lease, Product, install_signal_handlers
from palclient.qt import LeaseMonitor, acquire, show_license

SKETCH = Product(
    name="Sketch",
    buy_url="https://shop.example/buy?computer={computer_id}",
    support="help@shop.example",
    activate=activate,
    deactivate=deactivate,
    renews=True,
    icon=Path(__file__).with_name("sketch.png"),
)


class Editor(QMainWindow):
    """A text editor that is read-only unless its lease is valid."""

    lease: Lease | None = None

    def start(self, servers: str = "", *keys: str) -> bool:
        """Show the editor and acquire a license. Return False if the user cancels."""
        self.text = QPlainTextEdit()
        self.setCentralWidget(self.text)
        self.show_state()
        self.show()
        license_path = user_data_path("Sketch", appauthor=False) / "license.lic"
        lease = acquire(
            self,
            "SKETCH",
            version="1",
            product=SKETCH,
            app="Sketch",
            servers=servers or None,
            publisher_keys=keys,
            license_file=license_path if keys else None,
            trial_file=Path(__file__).with_name("trial.lic") if keys else None,
        )
        self.lease = lease
        if lease is None:
            return False
        menu = self.menuBar().addMenu("&Help")
        menu.addAction("&License...", lambda: show_license(self, lease, product=SKETCH))
        monitor = LeaseMonitor(lease, self)
        monitor.held.connect(self.show_state)
        monitor.lost.connect(self.show_state)
        self.text.installEventFilter(self)
        lease.touch()  # Start the idle timer, in case nobody ever uses the window.
        return True

    def show_state(self) -> None:
        """Enable or disable editing, and show the reason."""
        self.text.setReadOnly(not (self.lease and self.lease.valid))
        self.setWindowTitle("Sketch (no license)" if self.text.isReadOnly() else "Sketch")

    def eventFilter(self, _watched: QObject, event: QEvent) -> bool:  # noqa: N802 - Qt's name
        """Tell the lease that the user is active."""
        if self.lease and event.type() in (QEvent.Type.KeyPress, QEvent.Type.FocusIn):
            self.lease.touch()
        return False


if __name__ == "__main__":
    application = QApplication(sys.argv)
    install_signal_handlers()
    editor = Editor()
    if editor.start(*sys.argv[1:]):
        application.exec()
