"""The dialogs of Tk and Qt on a virtual screen, against palserver, with the keyboard alone.

tests/integration/dialog/test_dialog_states.py has the cases that need no window.
``PICTURES=folder`` saves a picture of each state.
"""

import signal
import subprocess
from pathlib import Path

import pytest

from palclient import checkout
from palclient.dialog.views.icons import draw_box
from tests.support.processes.children import PythonProcess, wait_until
from tests.support.processes.servers import new_checkout_id
from tests.support.processes.virtual_screen import require_gui
from tests.system.gui.programs import WITH_LOGO, every_toolkit

pytestmark = pytest.mark.slow

HOSTILE = "<b>&a</b> {x \\ $y [z]"
# Python handles a signal in the next code that it runs: here a timer of the program, from which no
# toolkit lets an exception out.
BUSY_TIMER = "import time; print('busy', flush=True); time.sleep(1)"
EXITS = "import signal, sys; signal.signal(signal.SIGTERM, lambda *_: sys.exit('Stopped'))\n"
# A shell starts a job in the background with SIGINT ignored.
HEARS = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"


def fill(server):
    """Take both seats; return the id of one."""
    taken = new_checkout_id()
    assert server.checkout(taken, user="ann", host="cad-07").status == 201
    assert server.checkout(user="bob", host="laptop-3", for_s=3600).status == 201
    return taken


def end(user):
    user.child.process.stdin.close()
    assert user.child.wait_for_exit() == 0
    assert "Error" not in user.child.stderr


def test_the_first_start_asks_for_the_server_and_the_second_shows_no_window(
    start, server, tmp_path
):
    server.start()
    user = start(app="Sketch", title="Sketch")
    user.sees("Enter your license server", "[]")
    assert user.shown["title"] == "Sketch"
    user.photographs("server")
    user.types("27000@lic1;27000@lic2;27000@lic3")
    user.sees("not semicolons", "[27000@lic1,27000@lic2,27000@lic3]")
    user.photographs("semicolons")
    user.types(server.servername)
    assert user.gets() == "F"
    assert server.pool()["in_use"] == 1
    end(user)
    assert server.pool()["in_use"] == 0
    assert server.servername in (tmp_path / "CONFIG_HOME/Sketch/palclient.ini").read_text()

    # A busy machine may need more than the half second.
    slow = "import palclient.dialog.startup as s; s.QUIET_S = 60\n"
    user = start(app="Sketch", before=slow)
    assert user.gets() == "F"
    assert len(user.child.stdout_lines) == 1


@every_toolkit
def test_the_user_sees_the_holders_and_waits_in_the_queue(start, server):
    taken = fill(server.start())
    user = start(servers=server.servername, parent="hidden", title="Sketch")
    user.sees("ann | cad-07 | ", "bob | laptop-3 | ", "borrowed", "number 1 of 1")
    user.photographs("queue")
    # Keys that were meant for another window do not cost the place.
    user.presses("Return", "space")
    server.checkin(taken)
    assert user.gets() == "F"
    end(user)


@pytest.mark.parametrize("ending", ["Escape", "parent"])
def test_giving_up_leaves_the_queue(start, server, ending):
    server.start()
    for _ in range(2):
        server.checkout(user=HOSTILE, host="007")
    user = start(servers=server.servername)
    user.sees(f"{HOSTILE} | 007 | ", "number 1 of 1")
    if ending == "Escape":
        user.presses("Escape")
    else:
        user.child.send_line("close_parent()")
    assert user.gets() is None
    wait_until(lambda: server.pool()["queued"] == 0, "the place is given up")
    end(user)


@pytest.mark.parametrize(
    "number, before, words",
    [(signal.SIGINT, HEARS, "KeyboardInterrupt"), (signal.SIGTERM, EXITS, "Stopped")],
    ids=["Ctrl-C", "SIGTERM"],
)
def test_a_signal_ends_the_call_whichever_code_it_hits(start, server, number, before, words):
    fill(server.start())
    user = start(servers=server.servername, before=before)
    user.sees("number 1 of 1")
    user.child.send_line(BUSY_TIMER)
    user.child.wait_for_line("busy")
    user.child.process.send_signal(number)
    assert user.child.wait_for_exit() in (1, -signal.SIGINT)
    assert words in user.child.stderr
    assert server.pool()["queued"] == 0


@pytest.mark.parametrize("first", ["pass", "close_parent()"])
def test_a_callback_of_the_program_can_exit(start, server, first):
    fill(server.start())
    user = start(servers=server.servername)
    user.sees("number 1 of 1")
    user.child.send_line(f"{first}; sys.exit(42)")
    assert user.child.wait_for_exit() == 42
    assert "Autoincrement" not in user.child.stderr
    assert server.pool()["queued"] == 0


def test_the_dialog_keeps_trying_a_server_that_does_not_answer(start, server):
    server.start().process.send_signal(signal.SIGSTOP)
    user = start(servers=server.servername, timeout=3, parent="none")
    user.sees(server.servername)
    user.photographs("connecting")
    user.sees("cannot be reached", "Try again")
    user.photographs("no-answer")
    user.chooses("Help")
    user.sees("Copy details")
    user.chooses("Copy details")
    user.sees("were copied")
    assert f"{server.servername}: timed out" in user.pastes()
    server.process.send_signal(signal.SIGCONT)
    assert user.gets() == "F"
    # The server also grants the attempts that timed out; those are returned in the background.
    wait_until(lambda: server.pool()["in_use"] == 1, "one seat is left")
    end(user)


def test_a_refusal_says_why_and_whom_to_ask(start, server):
    user = start("OLD", servers=server.start().servername)
    user.sees("OLD has expired", "Ask your administrator")
    user.photographs("expired")
    user.chooses("Change server...")
    user.sees(f"[{server.servername}]", "not be saved")
    user.photographs("change")
    user.chooses("Cancel")
    assert user.gets() is None
    end(user)


@every_toolkit
def test_after_a_trial_the_user_chooses_the_license_file(start, server, local_license, tmp_path):
    bought = local_license.write("F").rename(tmp_path / "bought.lic")
    other = local_license.write("F", other_machine=True).rename(tmp_path / "other.lic")
    local_license.write_trial("F", days=14)
    local_license.move_clock(days=-20)
    checkout("F", **local_license.arguments).checkin()
    user = start(**local_license.arguments, timeout=0.5)
    user.sees("Your trial has ended", "Computer ID")
    user.photographs("trial")
    user.chooses("Copy ID")
    user.sees("ID was copied")
    assert user.pastes() in bought.read_text()
    user.chooses("Choose license file...")
    user.picks(other)
    user.sees("for another computer")
    user.photographs("wrong-file")
    user.chooses("Use a server...")
    user.sees("Enter your license server")
    user.types(server.servername)
    user.sees("cannot be reached", "Enter a license...")
    user.photographs("trial-no-answer")
    user.chooses("Enter a license...")
    user.sees("Enter your license", "Choose license file...")
    user.chooses("Choose license file...")
    user.picks(bought)
    user.sees("Thank you")
    user.presses("Return")
    assert user.gets() == "F"
    assert bought.read_text() in local_license.path.read_text()
    end(user)


def test_the_details_outlast_the_program(start):
    user = start(servers="a;b")
    user.sees("Enter your license server")
    user.chooses("Help")
    user.sees("Copy details")
    user.chooses("Copy details")
    user.sees("They are also in ")
    path = "\n".join(user.shown["texts"]).partition("They are also in ")[2].splitlines()[0]
    copied = user.pastes()
    user.presses("Escape")
    user.sees("Enter your license server")
    user.chooses("Cancel")
    assert user.gets() is None
    end(user)
    assert "ServerNameError" in copied
    assert Path(path).read_text().strip() == copied


LATE_ID = """
import threading
from palclient.dialog.controller import lease_observer as observer
may_look, read_machine_info = threading.Event(), observer.read_machine_info
observer.read_machine_info = lambda *given: may_look.wait() and read_machine_info(*given)
"""


def test_a_button_that_comes_late_leaves_the_focus_where_the_user_put_it(start, local_license):
    user = start(**local_license.arguments, before=LATE_ID)
    user.sees("You need a license")
    user.moves_to("Paste license")
    user.child.send_line("may_look.set()")
    user.sees("Copy ID")
    assert user.shown["focus"] == "Paste license"


def test_a_license_is_pasted_from_the_clipboard(start, local_license, toolkit):
    text = local_license.write("F").read_text()
    local_license.path.unlink()
    user = start(**local_license.arguments)
    user.sees("You need a license", "Copy ID")
    user.chooses("Paste license")
    user.sees("clipboard does not contain")
    copy = "root.clipboard_append" if toolkit == "Tk" else "application.clipboard().setText"
    user.child.send_line(f"{copy}({text!r}); print('copied', flush=True)")
    user.child.wait_for_line("copied")
    user.chooses("Paste license")
    user.sees("Thank you")
    user.presses("Return")
    assert user.gets() == "F"
    end(user)


@pytest.mark.parametrize("toolkit", ["Tk"])
def test_tk_shows_a_problem_readably_on_a_dark_desktop(start):
    dark = "ttk.Style().configure('.', background='#33393b', foreground='white')"
    user = start(servers="a;b;c", setup=dark)
    user.sees("not semicolons")
    user.photographs("dark")
    label = "next(each for each in walk(dialogs()[0]) if 'not semicolons' in text(each))"
    user.waits_for(f"{label}['foreground']", "#ff9e96")


@pytest.mark.parametrize("is_whole", [True, False])
def test_the_logo_is_shown_or_left_out_with_a_warning(start, home, tmp_path, is_whole):
    require_gui(None, "import")
    picture = draw_box(8, "#123456", [])
    (path := tmp_path / "logo.png").write_bytes(picture if is_whole else picture[:60])
    user = start(before=WITH_LOGO.format(path=str(path)))
    user.sees("Enter your license server")
    # Without the logo the dialog shows its own blue icon.
    wanted = b"\x12\x34\x56" if is_whole else b"\x1d\x70\xd6"
    command = ["import", "-display", home["DISPLAY"], "-window", "root", "-depth", "8", "rgb:-"]
    wait_until(lambda: wanted * 9 in subprocess.check_output(command), "the picture")
    user.presses("Escape")
    assert user.gets() is None
    user.child.process.stdin.close()
    assert user.child.wait_for_exit() == 0
    assert ("the file is damaged" in user.child.stderr) != is_whole


OWN_APPLICATION = """
import os
from BINDING import QtWidgets
from palclient.qt import acquire
lease = acquire(None, "F", servers=os.sys.argv[1])
assert QtWidgets.QApplication.instance() is not None
QtWidgets.QWidget().show()
print("usable", flush=True)
if "BINDING" == "PySide6":
    QtWidgets.QApplication([])
"""


@pytest.mark.parametrize("toolkit", ["PySide6", "PyQt6"])
def test_an_application_that_comes_too_late_is_told_what_to_do(toolkit, server, home):
    require_gui(toolkit)
    program = OWN_APPLICATION.replace("BINDING", toolkit)
    with PythonProcess(program, server.start().servername, environment=home) as child:
        child.wait_for_line("usable")
        assert child.wait_for_exit() == (toolkit == "PySide6")
    assert ("create yours before calling acquire" in child.stderr) == (toolkit == "PySide6")
