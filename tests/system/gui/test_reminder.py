"""A subscriber's pages on a screen, and the reminder in a program that stays open."""

import json
import os
import subprocess
from contextlib import ExitStack

import pytest

from palclient.dialog.views.icons import draw_box
from tests.support.processes.children import PythonProcess
from tests.system.gui.programs import QT_WATCHER, TK_WATCHER, WITH_LOGO, User

pytestmark = pytest.mark.slow

# The shop answers with ``answer``, or raises it, once ``is_open`` is set.
SHOP = """
import palclient, pathlib, webbrowser
from fakeserver.local_licenses import LocalLicenses
move_clock, answer = LocalLicenses(pathlib.Path(), setattr).move_clock, arguments.pop("license")
opened = []
webbrowser.open = lambda link: opened.append(link) or True
is_open, paid = threading.Event(), answer
is_open.set()
unpaid = palclient.ActivationRefused("Your card was declined, so your subscription is not paid.")

def activate(*_):
    is_open.wait()
    if isinstance(answer, Exception):
        raise answer
    return answer

product = palclient.Product(
    "Sketch", activate=activate, deactivate=print, renews=True, offers_servers=False,
    buy_url="https://shop.example/buy", renew_url="https://shop.example/card",
)
feature = arguments.pop("feature")
exec(arguments.pop("story"))
"""
TK = f"""{TK_WATCHER}{SHOP}
from palclient.tk import show_license
(editor := tk.Entry(root)).pack(anchor="w")
root.update()
lease = acquire(root, feature, product=product, **arguments)
editor.focus_force()
typed, has_keyboard = editor.get, lambda: root.focus_get() is editor
show = lambda: root.after(0, lambda: show_license(root, lease, product=product))
def idle():
    root.after(10, idle)
    dialogs() or tell(texts=[])
    reader.is_alive() or root.destroy()
idle()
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
typed, has_keyboard = editor.text, editor.hasFocus
show = lambda: QtCore.QTimer.singleShot(0, lambda: show_license(window, lease, product=product))
timer.timeout.connect(lambda: dialogs() or tell(texts=[]))
timer.timeout.connect(lambda: reader.is_alive() or application.quit())
print("started", flush=True)
application.exec()
"""
ACTIVATED = "palclient.activate_license('KEY-12345', product=product, **arguments)\n"


@pytest.fixture
def begin(toolkit, home, local_license):
    with ExitStack() as stack:

        def begin(story=""):
            text = local_license.issue("F", days=30, vendor_string="Example Ltd")
            given = {"feature": "F", "license": text, "story": story, **local_license.arguments}
            program = TK if toolkit == "Tk" else QT.replace("BINDING", toolkit)
            child = PythonProcess(program, json.dumps(given, default=str), environment=home)
            return User(stack.enter_context(child), toolkit, home)

        yield begin


def notices(user, words):
    """Wait for a window with these words, which need not have the keyboard."""
    while words not in "\n".join(user.shown["texts"]):
        user.shown = json.loads(user.child.wait_for_line("{"))


def end(user):
    user.child.process.stdin.close()
    assert user.child.wait_for_exit() == 0
    assert "Traceback" not in user.child.stderr


@pytest.mark.parametrize("is_late", [True, False], ids=["slow shop", "stays open"])
def test_a_reminder_comes_later_and_leaves_the_keyboard_with_the_program(begin, home, is_late):
    user = begin(f"{ACTIVATED}answer = unpaid; is_open.clear(); move_clock(days={27 * is_late})")
    user.child.wait_for_line("started")
    user.waits_for("has_keyboard()", "True")
    user.presses("a")
    user.waits_for("typed()", "a")
    user.child.send_line(f"move_clock(days={27 * (not is_late)}); is_open.set()")
    notices(user, "card was declined")
    user.photographs("reminder")
    x, y, _, height = user.shown["place"]
    user.presses("b", "Escape", "c")
    user.waits_for("(typed(), len(dialogs()))", "('abc', 1)")
    click = ["xdotool", "mousemove", str(x + 10), str(y + height // 2), "click", "1"]
    subprocess.run(click, env=os.environ | home, check=True)
    if user.toolkit != "Tk":
        # Qt leaves that to the window manager, and the screen has none.
        user.child.send_line("dialogs()[0].activateWindow()")
    user.sees("Renew...")
    # On Wayland the reminder gets the keyboard while the user is still typing.
    assert user.shown["focus"] == ""
    user.presses("space", "Return")
    user.chooses("Help")
    user.sees("Copy details")
    user.waits_for("opened", [])
    user.presses("Escape")
    user.sees("Renew...")
    user.chooses("Renew...")
    user.sees("Finish your purchase")
    user.photographs("paying")
    user.waits_for("opened", ["https://shop.example/card"])
    user.presses("Escape")
    user.waits_for("len(dialogs())", "0")
    end(user)


LOST_SHARE = """
import logging
sys.modules["palclient.dialog.controller.dialog_controller"] = None
logging.basicConfig(stream=sys.stdout)
"""


@pytest.mark.parametrize("toolkit", ["PyQt6"])
def test_a_reminder_that_cannot_be_loaded_does_not_abort_the_application(begin):
    user = begin(f"{ACTIVATED}answer = unpaid{LOST_SHARE}")
    user.child.wait_for_line("started")
    user.child.send_line("move_clock(days=27)")
    user.child.wait_for_line("cannot load the license dialog")
    user.waits_for("lease.valid", "True")
    end(user)


ON_MACOS = """
import types, palclient.dialog.views.tk.view as view
view.sys = types.SimpleNamespace(platform="darwin")
answers = []
palclient.tk.may_open_reminder = lambda parent: (
    answers.append(view.may_open_reminder(parent)) or answers[-1]
)
"""


@pytest.mark.parametrize("toolkit", ["Tk"])
def test_on_macos_the_reminder_waits_until_the_application_is_active(begin):
    user = begin(f"{ACTIVATED}{ON_MACOS}answer = unpaid")
    user.child.wait_for_line("started")
    user.child.send_line("other = tk.Tk(); other.update(); other.focus_force()")
    user.waits_for("root.focus_get()", "None")
    user.child.send_line("move_clock(days=27); answers.clear()")
    user.waits_for("(answers[:8], len(dialogs()))", ([False] * 8, 0))
    user.child.send_line("editor.focus_force()")
    notices(user, "card was declined")


def test_a_program_ends_while_its_reminder_is_open(begin):
    user = begin(ACTIVATED + "answer = unpaid")
    user.child.wait_for_line("started")
    user.child.send_line("move_clock(days=27)")
    notices(user, "card was declined")
    end(user)


def test_a_subscriber_is_thanked_and_later_reads_that_the_card_has_failed(begin):
    user = begin("answer = OSError()")
    user.sees("License key:")
    user.types("KEY-12345")
    user.sees("email its ID", "Copy ID")
    user.photographs("activation-offline")
    user.child.send_line("answer = paid; print('paid', flush=True)")
    user.child.wait_for_line("paid")
    user.presses("Return")
    user.sees("Thank you", "renews automatically")
    user.photographs("subscribed")
    user.presses("Return")
    user.child.wait_for_line("started")
    user.child.send_line("show()")
    user.sees("licensed on this computer", "renews automatically", "Works offline until:")
    assert "Use a server..." not in user.shown["texts"]
    user.photographs("renewing")
    user.child.send_line("answer = unpaid; move_clock(days=2)")
    user.presses("Escape")
    user.waits_for("len(dialogs())", "0")
    kept = (
        "palclient.client.sources.local.key_store.read_keys(arguments['license_file'])['KEY-12345']"
    )
    user.waits_for(f"{kept}.outcome.value", "refused")
    user.child.send_line("show()")
    user.sees("could not be renewed", "The program works until:", "Renew...")
    user.photographs("unpaid")


@pytest.mark.parametrize(
    "answer, words",
    [("OSError()", "email its ID"), ("unpaid", "declined")],
    ids=["offline", "ended"],
)
def test_a_locked_subscriber_reads_why(begin, request, answer, words):
    user = begin(f"{ACTIVATED}answer = {answer}; move_clock(days=40)")
    user.sees(words, "Try again", "Enter a license...")
    user.photographs(f"locked-{request.node.callspec.id.rpartition('-')[2]}")


@pytest.mark.parametrize("toolkit", ["Tk"])
@pytest.mark.parametrize("system, count", [("linux", 1), ("darwin", 0)])
def test_the_logo_is_not_made_the_icon_of_the_dock(start, tmp_path, system, count):
    (logo := tmp_path / "logo.png").write_bytes(draw_box(8, "#123456", []))
    setup = f"""
import types, palclient.dialog.views.tk.style as style
style.sys = types.SimpleNamespace(platform={system!r})
root.tk.eval("set ::calls {{}}; trace add execution wm enter {{lappend ::calls}}")
"""
    user = start(before=WITH_LOGO.format(path=str(logo)), setup=setup)
    user.sees("Enter your license server")
    user.waits_for("root.tk.eval('set ::calls').count('iconphoto')", str(count))
