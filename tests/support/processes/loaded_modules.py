"""Find out which modules an application loads at startup."""

import json

from tests.support.processes.children import PythonProcess
from tests.support.releases import home_environment

ALWAYS_LOADED = {f"palclient.transport.{name}" for name in ("lazy", "sockets", "wakeup")}

BEGIN = """
import json, sys
import palclient
arguments, ignored_modules = json.loads(sys.argv[1]), set()
def report_imports(lease):
    prefixes = ("palclient.transport.", "http", "h11", "ssl", "urllib.request", "tenacity")
    prefixes += ("logging",)
    # cryptography 42 imports email whenever it loads a key.
    if not getattr(sys.modules.get("cryptography"), "__version__", "").startswith("42."):
        prefixes += ("email",)
    loaded = [name for name in sys.modules.keys() - ignored_modules if name.startswith(prefixes)]
    print(json.dumps({"is_local": lease.is_local, "loaded": loaded}))
"""


def start_application(program, arguments, folder, **variables):
    given = json.dumps(arguments, default=str)
    return PythonProcess(BEGIN + program, given, environment=home_environment(folder) | variables)


def read_import_report(child):
    report = json.loads(child.wait_for_line("loaded"))
    return report["is_local"], set(report["loaded"]) - ALWAYS_LOADED
