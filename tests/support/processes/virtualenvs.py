"""A Windows virtual environment that shares the packages of the one that runs the tests."""

import site
import venv

from tests.support.processes.children import ROOT


def create_virtualenv(directory):
    """Create an environment that imports this repository, and return the path of its python.exe.

    ``system_site_packages`` would only add the base interpreter's packages, not this environment's.
    """
    venv.create(directory)
    lines = [ROOT, *(f"import site; site.addsitedir({path!a})" for path in site.getsitepackages())]
    (directory / "Lib/site-packages/sources.pth").write_text("\n".join(map(str, lines)))
    return directory / "Scripts/python.exe"
