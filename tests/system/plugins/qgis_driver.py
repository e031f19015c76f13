"""Install the plugin, and let a test operate it. This runs inside QGIS."""

import os
from pathlib import Path
from xmlrpc.server import SimpleXMLRPCServer

import pyplugin_installer
from qgis.core import QgsApplication, QgsProject
from qgis.PyQt.QtCore import QTimer
from qgis.PyQt.QtWidgets import QApplication, QDockWidget, QLabel
from qgis.utils import iface, plugins, reloadPlugin

PLUGIN = "acme_survey"


class QgisDriver:
    """The actions of a user, and what the user sees."""

    def open_map(self):
        """Fill a small window with the world map that comes with QGIS."""
        iface.mainWindow().showNormal()
        iface.mainWindow().setGeometry(50, 50, 960, 640)
        for panel in iface.mainWindow().findChildren(QDockWidget):
            panel.hide()
        path = f"{QgsApplication.pkgDataPath()}/resources/data/world_map.gpkg"
        iface.addVectorLayer(f"{path}|layername=countries", "World", "ogr")

    def click(self, text):
        """Choose one of the plugin's menu items, without waiting for any dialog to close."""
        iface.messageBar().clearWidgets()
        [menu] = [item for item in iface.pluginMenu().actions() if item.text() == "Acme Survey"]
        [action] = [item for item in menu.menu().actions() if item.text() == text]
        QTimer.singleShot(0, action.trigger)

    def has_result(self):
        """Return whether the last click has done the licensed work."""
        return any(item.text().startswith("Area:") for item in iface.messageBar().items())

    def has_seat(self):
        """Return whether the plugin's lease is valid."""
        return plugins[PLUGIN].lease.valid

    def dialog_text(self):
        """Return the text of the open dialog, or an empty string."""
        dialog = QApplication.activeModalWidget()
        labels = dialog.findChildren(QLabel) if dialog else []
        return "\n".join(label.text() for label in labels if label.isVisible())

    def close_dialog(self):
        """Close the open dialog."""
        QApplication.activeModalWidget().close()

    def save_screenshot(self, path):
        """Save a picture of the main window and whatever covers it."""
        area = iface.mainWindow().frameGeometry().getRect()
        assert QApplication.primaryScreen().grabWindow(0, *area).save(path)

    def reload(self):
        """Unload the plugin and load it again, as an upgrade does."""
        reloadPlugin(PLUGIN)

    def quit(self):
        """Choose Project > Exit, without saving."""
        QgsProject.instance().setDirty(False)
        QTimer.singleShot(0, iface.actionExit().trigger)


pyplugin_installer.instance().installFromZipFile(str(Path.home() / f"{PLUGIN}.zip"))
address = ("127.0.0.1", int(os.environ["DRIVER_PORT"]))
server = SimpleXMLRPCServer(address, logRequests=False, allow_none=True)
server.register_instance(QgisDriver())
server.timeout = 0
timer = QTimer()
timer.timeout.connect(server.handle_request)
timer.start(50)
