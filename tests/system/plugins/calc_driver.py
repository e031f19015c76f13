"""Install the add-in, start Calc, and let a test operate it. This runs on Debian's Python."""

import os
import subprocess
import sys
import time
from contextlib import suppress
from xmlrpc.server import SimpleXMLRPCServer

import uno
from com.sun.star.connection import NoConnectException
from com.sun.star.lang import DisposedException

CONNECTION = f"pipe,name=palclient-test-{os.getpid()};urp;"
ROWS = 200


def connect():
    """Return LibreOffice's desktop once it has started."""
    services = uno.getComponentContext().ServiceManager
    resolver = services.createInstance("com.sun.star.bridge.UnoUrlResolver")
    for _ in range(600):
        with suppress(NoConnectException):
            context = resolver.resolve(f"uno:{CONNECTION}StarOffice.ComponentContext")
            return context.getValueByName("/singletons/com.sun.star.frame.theDesktop")
        time.sleep(0.2)
    raise TimeoutError("LibreOffice did not start.")


class CalcDriver:
    """The actions of a user."""

    def __init__(self):
        self._desktop = connect()
        self._document = self._desktop.loadComponentFromURL(
            "private:factory/scalc", "_blank", 0, ()
        )
        self.has_quit = False

    def calculate(self):
        """Recalculate a column of licensed cells. Return the texts of its sum and the status."""
        sheet = self._document.Sheets[0]
        total = sheet["B1"]
        status = sheet["B2"]
        if not total.Formula:
            for row in range(ROWS):
                sheet[row, 0].FormulaLocal = "=ACMERISK(100)"
            total.FormulaLocal = "=SUM(A:A)"
            status.FormulaLocal = "=ACMELICENSE()"
        self._document.calculateAll()
        return total.String, status.String

    def quit(self):
        """Exit without saving."""
        self._document.setModified(False)
        with suppress(DisposedException):
            self._desktop.terminate()
        self.has_quit = True


subprocess.run(["unopkg", "add", "acme_risk.oxt"], check=True)
office = subprocess.Popen(["soffice", "--nologo", "--nodefault", f"--accept={CONNECTION}"])
driver = CalcDriver()
address = ("127.0.0.1", int(os.environ["DRIVER_PORT"]))
with SimpleXMLRPCServer(address, logRequests=False, allow_none=True) as server:
    server.register_instance(driver)
    while not driver.has_quit:
        server.handle_request()
sys.exit(office.wait())
