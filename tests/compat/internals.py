"""Private functions of today's palclient, found by their names, so that their modules may move.

The stored files belong to a computer, a user and a day, which no public argument can set.
"""

import importlib
import re
from functools import cache

from tests.support.releases import ROOT


@cache
def _modules_with(name):
    """Return the modules that define or import a function."""
    modules = []
    for path in sorted((ROOT / "palclient").rglob("*.py")):
        if re.search(rf"\b{name}\(", path.read_text("utf-8")) and "windows" not in path.parts[-2:]:
            parts = path.relative_to(ROOT).with_suffix("").parts
            modules.append(importlib.import_module(".".join(parts).removesuffix(".__init__")))
    found = [module for module in modules if name in vars(module)]
    assert found, f"palclient has no function {name} any more; give this test its new name."
    return found


def find(name):
    """Return a function."""
    return getattr(_modules_with(name)[0], name)


def replace(monkeypatch, name, function):
    """Replace a function for all its callers."""
    for module in _modules_with(name):
        monkeypatch.setattr(module, name, function)


def set_clock(monkeypatch, wall_s):
    """Set the date for loans, trials and local licenses."""
    replace(monkeypatch, "read_clock", lambda: wall_s)


def be_borrower(monkeypatch):
    """Become the computer and the user that the stored loans belong to."""
    replace(monkeypatch, "read_machine_id", lambda: "machine")
    replace(monkeypatch, "read_user_id", lambda: "user")
