"""The dialog's subscription pages, and the renewal reminder in a running application."""

import json
import os
import subprocess
from contextlib import ExitStack

import pytest

from palclient.dialog.views.icons import draw_box
from tests.support.processes.children import PythonProcess
from tests.system.gui.programs import QT_WATCHER, SET_LOGO_CODE, TK_WATCHER, DialogDriver

pytestmark = pytest.mark.slow

# A stub shop. Once ``shop_ready`` is set, it returns or raises ``shop_response``.
SHOP = """
import palclient, pathlib, webbrowser
from fakeserver.local_licenses import LocalLicenses
move_clock = LocalLicenses(pathlib.Path(), setattr).move_clock
shop_response = paid_license = arguments.pop("license")
opened_urls = []
webbrowser.open = lambda url: opened_urls.append(url) or True
shop_ready = threading.Event()
shop_ready.set()
card_declined = palclient.ActivationRefused(
    "Your card was declined, so your subscription is not paid."
)

def activate(*_):
    shop_ready.wait()
    if isinstance(shop_response, Exception):
        raise shop_response
    return shop_response

product = palclient.Product(
    "Sketch", activate=activate, deactivate=print, renews=True, offers_servers=False,
    buy_url="https://shop.example/buy", renew_url="https://shop.example/card",
)
feature = arguments.pop("feature")
exec(arguments.pop("scenario"))
"""
TK = f"""{TK_WATCHER}{SHOP}
from palclient.tk import show_license
(editor := tk.Entry(root)).pack(anchor="w")
root.update()
lease = acquire(root, feature, product=product, **arguments)
editor.focus_force()
editor_text = editor.get
editor_has_focus = lambda: root.focus_get() is editor
open_license_window = lambda: root.after(0, lambda: show_license(root, lease, product=product))
def poll_commands():
    root.after(10, poll_commands)
    dialogs() or report_and_run_commands(texts=[])
    reader.is_alive() or root.destroy()
poll_commands()
print("started", flush=True)
root.mainloop()
"""
QT = f"""{QT_WATCHER}{SHOP}
from palclient.qt import show_license
editor = QtWidgets.QLineEdit(window)
editor.show()
lease = acquire(window, feature, product=product, **arguments)
window.activateWindow()
editor.setFocus()
editor_text = editor.text
editor_has_focus = editor.hasFocus
def open_license_window():
    QtCore.QTimer.singleShot(0, lambda: show_license(window, lease, product=product))
timer.timeout.connect(lambda: dialogs() or report_and_run_commands(texts=[]))
timer.timeout.connect(lambda: reader.is_alive() or application.quit())
print("started", flush=True)
application.exec()
"""
ACTIVATE_KEY_CODE = "palclient.activate_license('KEY-12345', product=product, **arguments)\n"


@pytest.fixture
def start_subscriber(toolkit, user_environment, local_license):
    """Return a function that starts an editor application and returns its `DialogDriver`.

    Its stub shop sells a 30-day subscription. The code ``scenario`` runs before ``acquire``.
    """
    with ExitStack() as stack:

        def start_subscriber(scenario=""):
            """Start an application whose stub shop sells a 30-day license, and return its driver.

            ``scenario`` is Python code that it runs before acquiring the license.
            """
            license_text = local_license.issue("F", days=30, vendor_string="Example Ltd")
            arguments = {
                "feature": "F",
                "license": license_text,
                "scenario": scenario,
                **local_license.arguments,
            }
            program = TK if toolkit == "Tk" else QT.replace("BINDING", toolkit)
            child = PythonProcess(
                program, json.dumps(arguments, default=str), environment=user_environment
            )
            return DialogDriver(stack.enter_context(child), toolkit, user_environment)

        yield start_subscriber


def wait_for_reminder(dialog, expected_text):
    """Wait for a window that displays this text. It need not have the keyboard focus."""
    while expected_text not in "\n".join(dialog.snapshot["texts"]):
        dialog.snapshot = json.loads(dialog.child.wait_for_line("{"))


def assert_clean_exit(dialog):
    """Make the application exit by closing its input, and check that it prints no traceback."""
    dialog.child.process.stdin.close()
    assert dialog.child.wait_for_exit() == 0
    assert "Traceback" not in dialog.child.stderr


@pytest.mark.parametrize("is_due_at_startup", [True, False], ids=["slow shop", "stays open"])
def test_renewal_reminder_does_not_steal_keyboard_focus(
    start_subscriber, user_environment, is_due_at_startup
):
    """On day 27 of a 30-day subscription, the renewal is declined while the user is typing.

    The clock reaches that day before startup (``is_due_at_startup``), or while the editor is open.
    The stub shop responds only once ``shop_ready`` is set.
    """
    dialog = start_subscriber(
        f"{ACTIVATE_KEY_CODE}shop_response = card_declined; shop_ready.clear(); "
        f"move_clock(days={27 * is_due_at_startup})"
    )
    dialog.child.wait_for_line("started")
    dialog.wait_for_value("editor_has_focus()", "True")
    dialog.press_keys("a")
    dialog.wait_for_value("editor_text()", "a")

    # The reminder opens, but keystrokes still go to the editor.
    dialog.child.send_line(f"move_clock(days={27 * (not is_due_at_startup)}); shop_ready.set()")
    wait_for_reminder(dialog, "card was declined")
    dialog.save_screenshot("reminder")
    x, y, _, height = dialog.snapshot["place"]
    dialog.press_keys("b", "Escape", "c")
    dialog.wait_for_value("(editor_text(), len(dialogs()))", "('abc', 1)")

    # A click focuses the reminder.
    click = ["xdotool", "mousemove", str(x + 10), str(y + height // 2), "click", "1"]
    subprocess.run(click, env=os.environ | user_environment, check=True)
    if dialog.toolkit != "Tk":
        # Qt leaves activation to the window manager, and this screen has none.
        dialog.child.send_line("dialogs()[0].activateWindow()")
    dialog.wait_for_text("Renew...")
    # No button may be focused: on Wayland, the reminder gets the focus while the user is typing.
    assert dialog.snapshot["focus"] == ""
    dialog.press_keys("space", "Return")
    dialog.press_button("Help")
    dialog.wait_for_text("Copy details")
    dialog.wait_for_value("opened_urls", [])
    dialog.press_keys("Escape")
    dialog.wait_for_text("Renew...")

    # Only an explicit choice opens the shop.
    dialog.press_button("Renew...")
    dialog.wait_for_text("Finish your purchase")
    dialog.save_screenshot("paying")
    dialog.wait_for_value("opened_urls", ["https://shop.example/card"])
    dialog.press_keys("Escape")
    dialog.wait_for_value("len(dialogs())", "0")
    assert_clean_exit(dialog)


BREAK_DIALOG_IMPORT_CODE = """
import logging
sys.modules["palclient.dialog.controller.dialog_controller"] = None
logging.basicConfig(stream=sys.stdout)
"""


@pytest.mark.parametrize("toolkit", ["PyQt6"], indirect=True)
def test_reminder_import_failure_does_not_abort_application(start_subscriber):
    dialog = start_subscriber(
        f"{ACTIVATE_KEY_CODE}shop_response = card_declined{BREAK_DIALOG_IMPORT_CODE}"
    )
    dialog.child.wait_for_line("started")
    # The reminder is due shortly before the 30-day subscription expires.
    dialog.child.send_line("move_clock(days=27)")
    dialog.child.wait_for_line("cannot load the license dialog")
    dialog.wait_for_value("lease.valid", "True")
    assert_clean_exit(dialog)


IMITATE_MACOS_CODE = """
import types, palclient.dialog.views.tk.view as view
view.sys = types.SimpleNamespace(platform="darwin")
may_open_results = []
palclient.tk.may_open_reminder = lambda parent: (
    may_open_results.append(view.may_open_reminder(parent)) or may_open_results[-1]
)
"""


@pytest.mark.parametrize("toolkit", ["Tk"])
def test_reminder_on_macos_waits_until_application_has_focus(start_subscriber):
    """A declined renewal triggers a reminder on day 27 of the 30-day subscription.

    The reminder must not interrupt a user who is working in another application.
    """
    dialog = start_subscriber(
        f"{ACTIVATE_KEY_CODE}{IMITATE_MACOS_CODE}shop_response = card_declined"
    )
    dialog.child.wait_for_line("started")

    # A second Tk root stands in for the other application.
    dialog.child.send_line("other = tk.Tk(); other.update(); other.focus_force()")
    dialog.wait_for_value("root.focus_get()", "None")
    # The reminder becomes due, but eight attempts in a row must not open it.
    dialog.child.send_line("move_clock(days=27); may_open_results.clear()")
    dialog.wait_for_value("(may_open_results[:8], len(dialogs()))", ([False] * 8, 0))

    dialog.child.send_line("editor.focus_force()")
    wait_for_reminder(dialog, "card was declined")


def test_application_exits_cleanly_while_reminder_is_open(start_subscriber):
    dialog = start_subscriber(ACTIVATE_KEY_CODE + "shop_response = card_declined")
    dialog.child.wait_for_line("started")
    # The reminder is due shortly before the 30-day subscription expires.
    dialog.child.send_line("move_clock(days=27)")
    wait_for_reminder(dialog, "card was declined")
    assert_clean_exit(dialog)


def test_dialog_shows_subscription_status_from_activation_to_declined_card(start_subscriber):
    # Activation fails while the shop is unreachable.
    dialog = start_subscriber("shop_response = OSError()")
    dialog.wait_for_text("License key:")
    dialog.submit_text("KEY-12345")
    dialog.wait_for_text("email its ID", "Copy ID")
    dialog.save_screenshot("activation-offline")

    # The retry succeeds.
    dialog.child.send_line("shop_response = paid_license; print('paid', flush=True)")
    dialog.child.wait_for_line("paid")
    dialog.press_keys("Return")
    dialog.wait_for_text("Thank you", "renews automatically")
    dialog.save_screenshot("subscribed")
    dialog.press_keys("Return")
    dialog.child.wait_for_line("started")
    dialog.child.send_line("open_license_window()")
    dialog.wait_for_text(
        "licensed on this computer", "renews automatically", "Works offline until:"
    )
    assert "Use a server..." not in dialog.snapshot["texts"]
    dialog.save_screenshot("renewing")

    # Two days later, the shop declines the renewal.
    dialog.child.send_line("shop_response = card_declined; move_clock(days=2)")
    dialog.press_keys("Escape")
    dialog.wait_for_value("len(dialogs())", "0")
    stored_key = (
        "palclient.client.sources.local.key_store.read_keys(arguments['license_file'])['KEY-12345']"
    )
    dialog.wait_for_value(f"{stored_key}.outcome.value", "refused")
    dialog.child.send_line("open_license_window()")
    dialog.wait_for_text("could not be renewed", "The program works until:", "Renew...")
    dialog.save_screenshot("unpaid")


@pytest.mark.parametrize(
    "shop_response, expected_text",
    [("OSError()", "email its ID"), ("card_declined", "declined")],
    ids=["offline", "ended"],
)
def test_expired_subscription_shows_why_renewal_failed(
    start_subscriber, request, shop_response, expected_text
):
    # The subscription lasts 30 days.
    dialog = start_subscriber(
        f"{ACTIVATE_KEY_CODE}shop_response = {shop_response}; move_clock(days=40)"
    )
    dialog.wait_for_text(expected_text, "Try again", "Enter a license...")
    dialog.save_screenshot(f"locked-{request.node.callspec.id.rpartition('-')[2]}")


@pytest.mark.parametrize("toolkit", ["Tk"])
@pytest.mark.parametrize("system, iconphoto_calls", [("linux", 1), ("darwin", 0)])
def test_tk_dialog_sets_logo_as_window_icon_except_on_macos(
    start_application, tmp_path, system, iconphoto_calls
):
    """On macOS, ``wm iconphoto`` would replace the application's Dock icon."""
    (logo := tmp_path / "logo.png").write_bytes(draw_box(8, "#123456", []))
    # Imitate the platform, and record every Tcl ``wm`` command in ::calls.
    setup = f"""
import types, palclient.dialog.views.tk.style as style
style.sys = types.SimpleNamespace(platform={system!r})
root.tk.eval("set ::calls {{}}; trace add execution wm enter {{lappend ::calls}}")
"""
    dialog = start_application(prelude=SET_LOGO_CODE.format(path=str(logo)), setup=setup)
    dialog.wait_for_text("Enter your license server")
    dialog.wait_for_value("root.tk.eval('set ::calls').count('iconphoto')", str(iconphoto_calls))
