"""What Orca says while a user operates the PySide6 dialog by keyboard, against a real palserver."""

import json
import re
from contextlib import ExitStack

import pytest

from tests.support.ports import closed_port
from tests.support.processes.children import PythonProcess
from tests.support.processes.servers import ServerProcess, new_checkout_id
from tests.system.gui.programs import QT_WATCHER, DialogDriver

pytestmark = pytest.mark.slow

# The application opens the license window as soon as it has a seat.
PROGRAM = f"""{QT_WATCHER.replace("BINDING", "PySide6")}
from palclient.qt import show_license
events = []
lease = acquire(window, on_event=events.append, **arguments)
show_license(window, lease)
finish(lease)
"""
BORROWED_NOTICE = re.compile(r"The license is borrowed until (.+)\.")


@pytest.fixture
def server(tmp_path, desktop_environment):  # noqa: ARG001 - it skips the test if necessary
    with ServerProcess(tmp_path / "server") as server:
        server.write_license(F="permanent 1 BORROW=720")
        yield server.start()


@pytest.fixture
def start_application(desktop_environment, orca):  # noqa: ARG001 - Orca must start first
    with ExitStack() as stack:

        def start_application(**arguments):
            arguments_json = json.dumps({"feature": "F", **arguments})
            child = PythonProcess(PROGRAM, arguments_json, environment=desktop_environment)
            return DialogDriver(stack.enter_context(child), "PySide6", desktop_environment)

        yield start_application


def test_user_corrects_server_queues_and_borrows_seat(start_application, server, orca):
    holder_id = server.checkout(user="ann").body["id"]
    waiter_id = new_checkout_id()
    dialog = start_application(timeout=1)
    orca.wait_for_speech("Enter your license server", "Ask your administrator", "License server:")

    dialog.wait_for_text("[]")
    dialog.submit_text("27000@@")
    orca.wait_for_speech("not a valid license server name")
    with closed_port() as port:
        dialog.submit_text(f"{port}@127.0.0.1")
        orca.wait_for_speech("Waiting for the license server", "cannot be reached", "Try again")
        dialog.wait_for_text("cannot be reached")
        dialog.press_button("Change server...")
        orca.wait_for_speech("Enter your license server")

    dialog.wait_for_text("Enter your license server")
    server.checkout(waiter_id, user="bob", queue=True)
    dialog.submit_text(server.servername)
    orca.wait_for_speech("All licenses are in use", "You are number 2 of 2")

    # The seat is set aside for bob, who only polls after the dialog has seen that.
    server.checkin(holder_id)
    dialog.wait_for_value("getattr(events[-1], '_message_key', '')", "too-few-free")
    assert server.checkout(waiter_id, user="bob", queue=True).status == 201
    orca.wait_for_speech("You are number 1 of 1")
    assert "No license is available" not in orca.read_speech()

    # The dialog is silent while the client repeats an unchanged position.
    speech = orca.read_speech()
    dialog.child.send_line("events.clear()")
    dialog.wait_for_value("len(events) >= 2", True)
    assert orca.read_speech() == speech
    dialog.press_keys("Tab")
    orca.wait_for_speech("User, Computer, Since")

    server.checkin(waiter_id)
    orca.wait_for_speech(
        "F has a license from your server",
        f"License server: {server.servername}",
        "License valid until: no end",
    )
    borrow_first_choice(dialog, orca)
    assert server.pool()["lingering"][0]["borrowed_until"]


def borrow_first_choice(dialog, orca):
    """Borrow for less than the default period, and check that Orca only says the chosen date."""
    dialog.wait_for_text("Borrow until")
    dialog.focus_button("Borrow")
    orca.wait_for_speech("Borrow push button")  # Or the waits below match what Tab passed over.
    dialog.press_keys("shift+Tab")
    orca.wait_for_speech("Borrow until:", "combo box")
    dialog.press_keys("Home", "Down", "Tab")
    orca.wait_for_speech("button")
    dialog.press_keys("space")
    dialog.wait_for_text("is borrowed until")
    day = BORROWED_NOTICE.search("\n".join(dialog.snapshot["texts"]))[1]
    speech = orca.wait_for_speech("You have borrowed F", f"Borrowed until: {day}")
    assert set(re.findall(r"\w+, \d{4}-\d\d-\d\d", speech)) == {day}


def test_help_page_and_copy_confirmation_are_read(start_application, server, orca):
    server.checkout()
    dialog = start_application(servers=server.servername)
    orca.wait_for_speech("All licenses are in use", "You are number 1 of 1")
    dialog.wait_for_text("number 1 of 1")
    dialog.press_button("Help")
    orca.wait_for_speech("Help with your license", "Copy details")
    dialog.press_keys("space")
    orca.wait_for_speech("The details were copied")
    dialog.press_keys("Escape")
    orca.wait_for_speech("All licenses are in use", "You are number 1 of 1")


def test_lost_seat_and_its_return_are_read(start_application, server, orca):
    dialog = start_application(servers=server.servername)
    orca.wait_for_speech("F has a license from your server", "License valid until: no end")
    user = server.pool()["holders"][0]["holder"]["user"]
    assert server.run_command("remove", "F", user).returncode == 0
    orca.wait_for_speech("F has no license", "Try again")
    dialog.press_keys("Return")
    orca.wait_for_speech("F has a license from your server")
