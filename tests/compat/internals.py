"""Find and patch palclient's private functions by name, so that their modules are free to move.

The stored fixtures are tied to a computer, a user and a date, which no public argument can set.
"""

import importlib
import re
from functools import cache

from tests.support.releases import ROOT


@cache
def _modules_with(name):
    """Return the palclient modules that define or import the function ``name``."""
    modules = []
    for path in sorted((ROOT / "palclient").rglob("*.py")):
        if re.search(rf"\b{name}\(", path.read_text("utf-8")) and "windows" not in path.parts[-2:]:
            parts = path.relative_to(ROOT).with_suffix("").parts
            modules.append(importlib.import_module(".".join(parts).removesuffix(".__init__")))
    matching = [module for module in modules if name in vars(module)]
    assert matching, f"palclient no longer has a function {name}. Update the name in tests/compat."
    return matching


def find_function(name):
    """Return palclient's private function ``name``, whichever module it is in."""
    return getattr(_modules_with(name)[0], name)


def patch_function(monkeypatch, name, function):
    """Replace the function ``name`` in every palclient module that defines or imports it."""
    for module in _modules_with(name):
        monkeypatch.setattr(module, name, function)


def set_clock(monkeypatch, wall_s):
    """Freeze the clock that palclient uses for borrowed seats, trials and node-locked licenses."""
    patch_function(monkeypatch, "read_clock", lambda: wall_s)


def patch_borrower_identity(monkeypatch):
    """Use the machine ID and user ID that the stored borrowed seats belong to."""
    patch_function(monkeypatch, "read_machine_id", lambda: "machine")
    patch_function(monkeypatch, "read_user_id", lambda: "user")
