"""The publisher guide's application, with real dialogs and the example shop."""

import sys
from contextlib import ExitStack
from datetime import UTC, date, datetime
from pathlib import Path

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.processes.guides import DocumentedCommandRunner, follow_publisher_guide
from tests.support.processes.virtual_screen import require_gui
from tests.system.gui.programs import DialogDriver

pytestmark = pytest.mark.slow

# Runs the guide's application with the timer that prints snapshots of its dialog.
GUIDE_PROGRAM = """
import runpy, sys
from tests.system.gui.programs import TK_WATCHER

exec(TK_WATCHER)
sys.path.insert(0, ".")
runpy.run_path("sketch.py", run_name="__main__")
"""


def test_publisher_guide_covers_trial_purchase_subscription_and_server(
    user_environment, tmp_path, monkeypatch
):
    """Following the publisher guide must license its application in each of the four ways.

    The guide starts the application for each, and it prints "<source> until <date>".
    """
    require_gui("tkinter", "xdotool")
    environment = user_environment | {
        "NO_PROXY": "127.0.0.1",
        "XDG_DATA_HOME": str(tmp_path / "data"),
    }

    def enter_key(dialog, shop_command):
        # After a deactivation, this button can appear late, and it then takes the focus.
        dialog.wait_for_text("Trial of Sketch", "Buy...")
        dialog.press_button("Enter a license...")
        dialog.wait_for_text("License key:")
        dialog.submit_text(guide_runner.output_of(shop_command).lower())
        dialog.wait_for_text("Thank you", "Example Ltd")

    def deactivate(dialog):
        dialog.wait_for_text("licensed on this computer")
        dialog.press_button("Deactivate...")
        dialog.wait_for_text("Deactivate Sketch here?")
        dialog.press_button("Deactivate")

    # What the user does in each run.
    steps = [
        lambda dialog: dialog.wait_for_text("from your server", "Borrow until"),
        lambda dialog: dialog.wait_for_text("Trial of Sketch"),
        lambda dialog: enter_key(dialog, "shop.py sell"),
        lambda dialog: (deactivate(dialog), enter_key(dialog, "shop.py subscribe")),
        lambda dialog: (
            deactivate(dialog),
            dialog.wait_for_text("from your server", "Borrow until"),
        ),
    ]
    license_reports = []

    def run_application(_name):
        """Run the guide's application, perform the next of ``steps``, and return its output.

        The output is "<source> until <date>". Add the source and days left to ``license_reports``.
        """
        with PythonProcess(GUIDE_PROGRAM, '{"parent": "none"}', environment=environment) as child:
            dialog = DialogDriver(child, "Tk", user_environment)
            steps.pop(0)(dialog)
            dialog.press_keys("Escape")
            # Skip the JSON snapshots of the dialog.
            while (line := child.wait_for_line(" until ")).startswith("{"):
                pass
        kind, last_day = line.split(" until ")
        license_reports.append(
            (kind, (date.fromisoformat(last_day) - datetime.now(UTC).date()).days)
        )
        return f"{line}\n"

    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        guide_runner = DocumentedCommandRunner(Path(sys.executable).parent, tmp_path, stack)
        guide_runner.run_application = run_application
        follow_publisher_guide(guide_runner)
    assert [kind for kind, _ in license_reports] == ["Seat", "Trial", "License", "License", "Seat"]
    # Midnight may have passed since a license was issued.
    assert [days for _, days in license_reports[1:4]] == pytest.approx([30, 365, 30], abs=1)
