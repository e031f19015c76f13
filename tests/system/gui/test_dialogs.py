"""The Tk and Qt dialogs, operated by keyboard on a virtual screen, against a real palserver.

tests/integration/dialog/test_acquire_dialog.py has the cases that need no window.
``PICTURES=directory`` saves a screenshot of each state.
"""

import signal
import subprocess
from pathlib import Path

import pytest

from palclient import checkout
from palclient.dialog.views.icons import draw_box
from tests.support.fixtures.user_settings import write_ini_file
from tests.support.processes.children import PythonProcess, wait_until
from tests.support.processes.servers import new_checkout_id
from tests.support.processes.virtual_screen import require_gui
from tests.system.gui.programs import SET_LOGO_CODE, every_toolkit

pytestmark = pytest.mark.slow

NAME_WITH_MARKUP = "<b>&a</b> {x \\ $y [z]"
# Python handles a signal in whichever code runs next. Here that is a timer callback, from which no
# toolkit propagates exceptions.
SLEEP_IN_TIMER_CODE = "import time; print('busy', flush=True); time.sleep(1)"
EXIT_ON_SIGTERM_CODE = (
    "import signal, sys; signal.signal(signal.SIGTERM, lambda *_: sys.exit('Stopped'))\n"
)
# A shell starts a job in the background with SIGINT ignored.
ENABLE_SIGINT_CODE = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"


def occupy_all_seats(server):
    """Check out one of the two seats and borrow the other; return the first checkout's ID."""
    checkout_id = new_checkout_id()
    assert server.checkout(checkout_id, user="ann", host="cad-07").status == 201
    assert server.checkout(user="bob", host="laptop-3", for_s=3600).status == 201
    return checkout_id


def assert_clean_exit(dialog):
    """Make the application exit by closing its input, and check that it reports no error."""
    dialog.child.process.stdin.close()
    assert dialog.child.wait_for_exit() == 0
    assert "Error" not in dialog.child.stderr


def test_first_start_prompts_for_server_and_second_shows_no_dialog(
    start_application, server, tmp_path
):
    server.start()
    dialog = start_application(app="Sketch", title="Sketch")
    # Square brackets mark the content of an input field.
    dialog.wait_for_text("Enter your license server", "[]")
    assert dialog.snapshot["title"] == "Sketch"
    dialog.save_screenshot("server")
    # The dialog rejects semicolons, and suggests the list with commas.
    dialog.submit_text("27000@lic1;27000@lic2;27000@lic3")
    dialog.wait_for_text("not semicolons", "[27000@lic1,27000@lic2,27000@lic3]")
    dialog.save_screenshot("semicolons")

    dialog.submit_text(server.servername)
    assert dialog.wait_for_acquired_feature() == "F"
    assert server.pool()["in_use"] == 1
    assert_clean_exit(dialog)
    assert server.pool()["in_use"] == 0
    assert server.servername in (tmp_path / "CONFIG_HOME/Sketch/palclient.ini").read_text()

    # The dialog normally opens if a checkout takes 0.5 s, which can happen on a busy machine.
    postpone_dialog = "import palclient.dialog.startup as s; s.QUIET_S = 60\n"
    dialog = start_application(app="Sketch", prelude=postpone_dialog)
    assert dialog.wait_for_acquired_feature() == "F"
    # The application printed only its result, and no snapshot of a dialog.
    assert len(dialog.child.stdout_lines) == 1


@every_toolkit
def test_entered_server_gets_no_site_key_so_dialog_asks(start_application, server, tmp_path):
    key = "the-key-of-the-site-0123"
    (tmp_path / "keys").write_text(key)
    server.start("--access-keys", tmp_path / "keys")
    site_settings = f"[License]\nSERVERNAME=a;b;c\nLICENSE_ACCESS_KEY={key}\n"
    write_ini_file(tmp_path / "CONFIG_DIRS", site_settings.encode())
    dialog = start_application()
    dialog.wait_for_text("not semicolons")
    dialog.submit_text(server.servername)

    dialog.wait_for_text("requires an access key")
    dialog.submit_text(key)
    assert dialog.wait_for_acquired_feature() == "F"
    assert_clean_exit(dialog)


@every_toolkit
def test_dialog_lists_holders_and_waits_in_queue_for_seat(start_application, server):
    checkout_id = occupy_all_seats(server.start())
    dialog = start_application(servers=server.servername, parent="hidden", title="Sketch")
    dialog.wait_for_text("ann | cad-07 | ", "bob | laptop-3 | ", "borrowed", "number 1 of 1")
    dialog.save_screenshot("queue")

    # Keystrokes meant for another window must not cancel the wait.
    dialog.press_keys("Return", "space")
    server.checkin(checkout_id)
    assert dialog.wait_for_acquired_feature() == "F"
    assert_clean_exit(dialog)


def test_dialog_queues_for_best_edition_and_takes_another(start_application, server):
    server.write_license(PRO="permanent 1", F="permanent 1")
    server.start().checkout(feature="PRO", user="bob")
    server.checkout(checkout_id := new_checkout_id())
    dialog = start_application(["PRO", "F"], servers=server.servername)
    dialog.wait_for_text("bob | ", "number 1 of 1")
    server.checkin(checkout_id)
    assert dialog.wait_for_acquired_feature() == "F"
    assert (server.pool("PRO")["in_use"], server.pool("PRO")["queued"]) == (1, 0)
    assert_clean_exit(dialog)


@pytest.mark.parametrize("close_by", ["Escape", "parent"])
def test_closing_dialog_or_parent_window_leaves_queue(start_application, server, close_by):
    server.start()
    # Occupy both seats. The dialog must display these names literally.
    for _ in range(2):
        server.checkout(user=NAME_WITH_MARKUP, host="007")
    dialog = start_application(servers=server.servername)
    dialog.wait_for_text(f"{NAME_WITH_MARKUP} | 007 | ", "number 1 of 1")

    if close_by == "Escape":
        dialog.press_keys("Escape")
    else:
        dialog.child.send_line("close_parent()")
    assert dialog.wait_for_acquired_feature() is None
    wait_until(lambda: server.pool()["queued"] == 0, "the queue is empty")
    assert_clean_exit(dialog)


@pytest.mark.parametrize(
    "signum, prelude, expected_error",
    [
        (signal.SIGINT, ENABLE_SIGINT_CODE, "KeyboardInterrupt"),
        (signal.SIGTERM, EXIT_ON_SIGTERM_CODE, "Stopped"),
    ],
    ids=["Ctrl-C", "SIGTERM"],
)
def test_signal_during_timer_callback_aborts_acquire_and_leaves_queue(
    start_application, server, signum, prelude, expected_error
):
    """GUI toolkits catch exceptions in callbacks, but one from a signal handler must propagate.

    ``prelude`` installs the handler for SIGINT or SIGTERM, whose exception is ``expected_error``.
    """
    occupy_all_seats(server.start())
    dialog = start_application(servers=server.servername, prelude=prelude)
    dialog.wait_for_text("number 1 of 1")

    dialog.child.send_line(SLEEP_IN_TIMER_CODE)
    dialog.child.wait_for_line("busy")
    dialog.child.process.send_signal(signum)
    # sys.exit with a message gives 1. After KeyboardInterrupt, Python exits by SIGINT.
    assert dialog.child.wait_for_exit() in (1, -signal.SIGINT)
    assert expected_error in dialog.child.stderr
    assert server.pool()["queued"] == 0


@pytest.mark.parametrize("code_before_exit", ["pass", "close_parent()"])
def test_sys_exit_in_callback_exits_application_and_leaves_queue(
    start_application, server, code_before_exit
):
    """The application exits from a GUI callback while the dialog waits in the queue for a seat.

    ``code_before_exit`` either does nothing or closes the dialog's parent window.
    """
    occupy_all_seats(server.start())
    dialog = start_application(servers=server.servername)
    dialog.wait_for_text("number 1 of 1")
    dialog.child.send_line(f"{code_before_exit}; sys.exit(42)")
    assert dialog.child.wait_for_exit() == 42
    # A leftover timer of Tk's progress bar would print this error.
    assert "Autoincrement" not in dialog.child.stderr
    assert server.pool()["queued"] == 0


def test_dialog_retries_unresponsive_server_until_it_recovers(start_application, server):
    server.start().process.send_signal(signal.SIGSTOP)
    dialog = start_application(servers=server.servername, timeout=3, parent="none")
    dialog.wait_for_text(server.servername)
    dialog.save_screenshot("connecting")
    dialog.wait_for_text("cannot be reached", "Try again")
    dialog.save_screenshot("no-answer")

    dialog.press_button("Help")
    dialog.wait_for_text("Copy details")
    dialog.press_button("Copy details")
    dialog.wait_for_text("were copied")
    assert f"{server.servername}: timed out" in dialog.read_clipboard()

    server.process.send_signal(signal.SIGCONT)
    assert dialog.wait_for_acquired_feature() == "F"
    # The server also grants the attempts that timed out; those are returned in the background.
    wait_until(lambda: server.pool()["in_use"] == 1, "one seat is left")
    assert_clean_exit(dialog)


def test_expired_license_shows_reason_and_offers_server_change(start_application, server):
    dialog = start_application("OLD", servers=server.start().servername)
    dialog.wait_for_text("OLD has expired", "Ask your administrator")
    dialog.save_screenshot("expired")

    # The input field (in brackets) shows the current server. The application set it with
    # ``servers=``, so the dialog warns that a change cannot be saved.
    dialog.press_button("Change server...")
    dialog.wait_for_text(f"[{server.servername}]", "not be saved")
    dialog.save_screenshot("change")
    dialog.press_button("Cancel")
    assert dialog.wait_for_acquired_feature() is None
    assert_clean_exit(dialog)


@every_toolkit
def test_expired_trial_accepts_license_file_after_failed_attempts(
    start_application, server, local_license, tmp_path
):
    valid_license = local_license.write("F").rename(tmp_path / "bought.lic")
    other_machine_license = local_license.write("F", other_machine=True).rename(
        tmp_path / "other.lic"
    )
    # Start a 14-day trial 20 days ago.
    local_license.write_trial("F", days=14)
    local_license.move_clock(days=-20)
    checkout("F", **local_license.arguments).checkin()
    dialog = start_application(**local_license.arguments, timeout=0.5)
    dialog.wait_for_text("Your trial has ended", "Computer ID")
    dialog.save_screenshot("trial")
    dialog.press_button("Copy ID")
    dialog.wait_for_text("ID was copied")
    assert dialog.read_clipboard() in valid_license.read_text()

    # A license for another computer is rejected.
    dialog.press_button("Choose license file...")
    dialog.choose_file(other_machine_license)
    dialog.wait_for_text("for another computer")
    dialog.save_screenshot("wrong-file")

    # The server is not running.
    dialog.press_button("Use a server...")
    dialog.wait_for_text("Enter your license server")
    dialog.submit_text(server.servername)
    dialog.wait_for_text("cannot be reached", "Enter a license...")
    dialog.save_screenshot("trial-no-answer")

    # The valid license is installed.
    dialog.press_button("Enter a license...")
    dialog.wait_for_text("Enter your license", "Choose license file...")
    dialog.press_button("Choose license file...")
    dialog.choose_file(valid_license)
    dialog.wait_for_text("Thank you")
    dialog.press_keys("Return")
    assert dialog.wait_for_acquired_feature() == "F"
    assert valid_license.read_text() in local_license.path.read_text()
    assert_clean_exit(dialog)


def test_copied_error_details_are_saved_to_file_that_survives_exit(start_application):
    # The semicolon makes the server name invalid, which provides an error to copy.
    dialog = start_application(servers="a;b")
    dialog.wait_for_text("Enter your license server")
    dialog.press_button("Help")
    dialog.wait_for_text("Copy details")
    dialog.press_button("Copy details")
    dialog.wait_for_text("They are also in ")
    path = "\n".join(dialog.snapshot["texts"]).partition("They are also in ")[2].splitlines()[0]
    clipboard_text = dialog.read_clipboard()

    dialog.press_keys("Escape")
    dialog.wait_for_text("Enter your license server")
    dialog.press_button("Cancel")
    assert dialog.wait_for_acquired_feature() is None
    assert_clean_exit(dialog)
    assert "ServerNameError" in clipboard_text
    assert Path(path).read_text().strip() == clipboard_text


DELAY_COMPUTER_ID_CODE = """
import threading
from palclient.dialog.controller import lease_observer as observer
allow_machine_info = threading.Event()
read_machine_info = observer.read_machine_info
observer.read_machine_info = lambda *args: allow_machine_info.wait() and read_machine_info(*args)
"""


def test_button_that_appears_late_does_not_steal_focus(start_application, local_license):
    """The "Copy ID" button appears once a background thread has read the computer ID."""
    dialog = start_application(**local_license.arguments, prelude=DELAY_COMPUTER_ID_CODE)
    dialog.wait_for_text("You need a license")
    dialog.focus_button("Paste license")
    dialog.child.send_line("allow_machine_info.set()")
    dialog.wait_for_text("Copy ID")
    assert dialog.snapshot["focus"] == "Paste license"


def test_license_can_be_pasted_from_clipboard(start_application, local_license, toolkit):
    # Keep only the text of a valid license, so that the application starts without one.
    license_text = local_license.write("F").read_text()
    local_license.path.unlink()
    dialog = start_application(**local_license.arguments)
    dialog.wait_for_text("You need a license", "Copy ID")
    dialog.press_button("Paste license")
    dialog.wait_for_text("clipboard does not contain")

    copy_function = (
        "root.clipboard_append" if toolkit == "Tk" else "application.clipboard().setText"
    )
    dialog.child.send_line(f"{copy_function}({license_text!r}); print('copied', flush=True)")
    dialog.child.wait_for_line("copied")
    dialog.press_button("Paste license")
    dialog.wait_for_text("Thank you")
    dialog.press_keys("Return")
    assert dialog.wait_for_acquired_feature() == "F"
    assert_clean_exit(dialog)


@pytest.mark.parametrize("toolkit", ["Tk"])
def test_tk_error_text_is_light_red_on_dark_theme(start_application):
    dark_theme_code = "ttk.Style().configure('.', background='#33393b', foreground='white')"
    # The semicolons make the dialog show an error.
    dialog = start_application(servers="a;b;c", setup=dark_theme_code)
    dialog.wait_for_text("not semicolons")
    dialog.save_screenshot("dark")
    error_label = (
        "next(widget for widget in walk(dialogs()[0]) if 'not semicolons' in text(widget))"
    )
    dialog.wait_for_value(f"{error_label}['foreground']", "#ff9e96")


@pytest.mark.parametrize("is_valid", [True, False])
def test_dialog_shows_valid_logo_and_warns_about_truncated_one(
    start_application, user_environment, tmp_path, is_valid
):
    # ImageMagick's `import` takes the screenshot, which is searched for a run of the icon's color.
    require_gui(None, "import")
    png = draw_box(8, "#123456", [])
    (path := tmp_path / "logo.png").write_bytes(png if is_valid else png[:60])
    dialog = start_application(prelude=SET_LOGO_CODE.format(path=str(path)))
    dialog.wait_for_text("Enter your license server")
    # Without the logo the dialog shows its own blue icon.
    expected_pixel = b"\x12\x34\x56" if is_valid else b"\x1d\x70\xd6"
    screenshot_command = [
        "import",
        "-display",
        user_environment["DISPLAY"],
        "-window",
        "root",
        "-depth",
        "8",
        "rgb:-",
    ]
    wait_until(
        lambda: expected_pixel * 9 in subprocess.check_output(screenshot_command), "the icon"
    )

    dialog.press_keys("Escape")
    assert dialog.wait_for_acquired_feature() is None
    dialog.child.process.stdin.close()
    assert dialog.child.wait_for_exit() == 0
    assert ("the file is damaged" in dialog.child.stderr) != is_valid


LATE_QAPPLICATION_PROGRAM = """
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
def test_acquire_creates_qapplication_and_explains_conflict_with_second(
    toolkit, server, user_environment
):
    """``acquire`` creates a missing QApplication, which the application can then use for widgets.

    On PySide6, the child also creates a second one, so it must exit with 1 and print advice.
    """
    require_gui(toolkit)
    program = LATE_QAPPLICATION_PROGRAM.replace("BINDING", toolkit)
    with PythonProcess(program, server.start().servername, environment=user_environment) as child:
        child.wait_for_line("usable")
        assert child.wait_for_exit() == (toolkit == "PySide6")
    assert ("create yours before calling acquire" in child.stderr) == (toolkit == "PySide6")
