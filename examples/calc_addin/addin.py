"""Acme Risk, a LibreOffice Calc add-in with the functions ACMERISK(value) and ACMELICENSE().

docs/howto/plugin.md shows how to build it. Calc appends ``pythonpath`` to ``sys.path``.
"""

from typing import Any

import unohelper
from acme_license import PluginLicense
from com.example.acme import XRisk
from com.sun.star.frame import XTerminateListener

from palclient import PalError

PUBLISHER_KEYS: list[str] = []  # Add your public keys, or any server is accepted.
LICENSE = PluginLicense("RISK_IND80", version="1", app="AcmeRisk", publisher_keys=PUBLISHER_KEYS)


class RiskAddIn(unohelper.Base, XRisk):
    """The functions that XRisk.idl declares and functions.xcu names."""

    def __init__(self, context: Any) -> None:
        desktop = context.getValueByName("/singletons/com.sun.star.frame.theDesktop")
        desktop.addTerminateListener(ExitListener())

    def risk(self, value: float) -> float:
        """Return the value at risk. Without a license, raise so that the cell shows an error."""
        LICENSE.require()
        return value * 0.05

    def status(self) -> str:
        """Tell the user why the other cells show errors."""
        try:
            LICENSE.require()
        except PalError as error:
            return error.user_message
        return "Licensed"


class ExitListener(unohelper.Base, XTerminateListener):
    """Releases the seat when LibreOffice exits, since it does not run ``atexit`` functions."""

    def queryTermination(self, _event: object) -> None:  # noqa: N802 - UNO's name
        """Allow the exit, which another listener can still cancel."""

    def notifyTermination(self, _event: object) -> None:  # noqa: N802 - UNO's name
        """Check in, now that the exit is certain."""
        LICENSE.release()

    def disposing(self, _event: object) -> None:
        """Do nothing; every UNO listener needs this method."""


g_ImplementationHelper = unohelper.ImplementationHelper()  # noqa: N816 - UNO's name
g_ImplementationHelper.addImplementation(
    RiskAddIn, "com.example.acme.Risk", ("com.sun.star.sheet.AddIn",)
)
