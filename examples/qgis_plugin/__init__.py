"""Acme Survey, a QGIS plugin that shows the license dialog when it needs a seat.

docs/howto/plugin.md shows how to build it.
"""

import sys
from pathlib import Path
from typing import Any

from qgis.PyQt.QtWidgets import QAction

# The bundle comes last, so that it cannot replace the packages that QGIS depends on.
sys.path.append(str(Path(__file__).with_name("bundle")))

from palclient import Lease, PalError, Product
from palclient.qt import acquire, show_license

PUBLISHER_KEYS: list[str] = []  # Add your public keys, or any server is accepted.
SURVEY = Product("Acme Survey", support="help@shop.example")


class SurveyPlugin:
    """Holds one seat from its first use until it is unloaded. Use it on the GUI thread."""

    def __init__(self, iface: Any) -> None:
        self.iface = iface
        self.actions: list[QAction] = []
        self.lease: Lease | None = None
        self.is_acquiring = False

    def initGui(self) -> None:  # noqa: N802 - QGIS's name
        """Add the menu, without contacting a server."""
        for text, command in ("Measure map", self.measure_map), ("License...", self.open_license):
            action = QAction(text)
            action.triggered.connect(command)
            self.iface.addPluginToMenu(SURVEY.name, action)
            self.actions.append(action)

    def unload(self) -> None:
        """Release the seat. QGIS also calls this on exit, and does not run ``atexit`` functions."""
        if self.lease is not None:
            self.lease.checkin()
            self.lease = None
        while self.actions:
            self.iface.removePluginMenu(SURVEY.name, self.actions.pop())

    def measure_map(self) -> None:
        """Show the area of the visible map. This is the licensed work."""
        if self.ensure_license():
            area = self.iface.mapCanvas().extent().area()
            self.iface.messageBar().pushInfo(SURVEY.name, f"Area: {area:g} square map units")

    def open_license(self) -> None:
        """Let the user see the license, change the server, or borrow the seat."""
        if lease := self.get_lease():
            show_license(self.iface.mainWindow(), lease, product=SURVEY)

    def ensure_license(self) -> bool:
        """Return whether a seat is held, after trying to get one. A dialog explains any failure."""
        lease = self.get_lease()
        if lease is None:
            return False
        if not lease.valid:
            try:
                # Queue briefly, because the server may still count this lease's previous seat.
                lease.refresh(timeout=3, wait=3)
            except PalError:
                self.open_license()
        lease.touch()
        return lease.valid

    def get_lease(self) -> Lease | None:
        """Return the lease, acquiring it on first use. Return None if the user cancels."""
        # acquire() runs the event loop, so a second click could request a second seat.
        if self.lease is None and not self.is_acquiring:
            self.is_acquiring = True
            try:
                self.lease = acquire(
                    self.iface.mainWindow(),
                    "SURVEY",
                    version="1",
                    product=SURVEY,
                    app="AcmeSurvey",
                    publisher_keys=PUBLISHER_KEYS,
                )
            finally:
                self.is_acquiring = False
            if not self.actions:  # QGIS has unloaded the plugin in the meantime.
                self.unload()
        return self.lease


def classFactory(iface: Any) -> SurveyPlugin:  # noqa: N802 - QGIS's name
    """Create the plugin when QGIS loads it."""
    return SurveyPlugin(iface)
