"""The guide to the web shop, with its own program, the real dialog and the example shop."""

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from palclient import computer_id
from tests.children import Child
from tests.desktop.programs import User
from tests.docs.guides import Reader, sell_from_a_web_shop
from tests.screen import need

pytestmark = pytest.mark.slow

# Runs the page's program, with the timer of programs.py that tells what its window shows.
WATCHED = """
import runpy, sys
from tests.desktop.programs import TK_WATCHER

exec(TK_WATCHER)
sys.path.insert(0, ".")
runpy.run_path("window.py", run_name="__main__")
"""


def test_a_key_from_the_shop_licenses_the_program(home, tmp_path, monkeypatch):
    need("tkinter", "xdotool")
    with ExitStack() as stack:
        reader = Reader(Path(sys.executable).parent, tmp_path, stack)
        reader.follow("ship-an-application.md")
        key = sell_from_a_web_shop(reader)
        monkeypatch.chdir(tmp_path)
        child = Child(WATCHED, '{"parent": "none"}', environment=home | {"NO_PROXY": "127.0.0.1"})
        user = User(stack.enter_context(child), "Tk", home)
        user.sees("Sketch", "License key:")
        user.types(key.lower())
        user.sees("Thank you")
        user.presses("Return")
        child.wait_for("Licensed to Example Ltd")
        assert computer_id() in reader.run(f"python shop.py show {key}")
    assert "HOSTID=" + computer_id() in (tmp_path / "sketch.lic").read_text()
