"""The guide for publishers, with its own program, the real windows and the example shop."""

import sys
from contextlib import ExitStack
from datetime import UTC, date, datetime
from pathlib import Path

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.processes.guides import GuideRunner, follow_publisher_guide
from tests.support.processes.virtual_screen import require_gui
from tests.system.gui.programs import User

pytestmark = pytest.mark.slow

# Runs the page's program, with the timer of programs.py that tells what its window shows.
WATCHED = """
import runpy, sys
from tests.system.gui.programs import TK_WATCHER

exec(TK_WATCHER)
sys.path.insert(0, ".")
runpy.run_path("sketch.py", run_name="__main__")
"""


def test_one_program_goes_from_the_trial_to_the_pool(home, tmp_path, monkeypatch):
    require_gui("tkinter", "xdotool")
    environment = home | {"NO_PROXY": "127.0.0.1", "XDG_DATA_HOME": str(tmp_path / "data")}

    def enter_key(user, sold_by):
        user.sees("Trial of Sketch")
        user.chooses("Enter a license...")
        user.sees("License key:")
        user.types(guide_runner.output_of(sold_by).lower())
        user.sees("Thank you", "Example Ltd")

    def deactivate(user):
        user.sees("licensed on this computer")
        user.chooses("Deactivate...")
        user.sees("Deactivate Sketch here?")
        user.chooses("Deactivate")

    steps = [
        lambda user: user.sees("Trial of Sketch"),
        lambda user: enter_key(user, "shop.py sell"),
        lambda user: (deactivate(user), enter_key(user, "shop.py subscribe")),
        lambda user: (deactivate(user), user.sees("from your server", "Borrow until")),
    ]
    printed = []

    def run_application(_name):
        with PythonProcess(WATCHED, '{"parent": "none"}', environment=environment) as child:
            user = User(child, "Tk", home)
            steps.pop(0)(user)
            user.presses("Escape")
            while (line := child.wait_for_line(" until ")).startswith("{"):
                pass
        kind, last_day = line.split(" until ")
        printed.append((kind, (date.fromisoformat(last_day) - datetime.now(UTC).date()).days))
        return f"{line}\n"

    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        guide_runner = GuideRunner(Path(sys.executable).parent, tmp_path, stack)
        guide_runner.run_application = run_application
        follow_publisher_guide(guide_runner)
    assert [kind for kind, _ in printed] == ["Trial", "License", "License", "Seat"]
    # Midnight may have passed since a license was issued.
    assert [days for _, days in printed[:3]] == pytest.approx([30, 365, 30], abs=1)
