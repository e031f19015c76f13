"""An end-to-end scenario for the example applications: trial, purchase, then a borrowed seat."""

import json
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from examples.shop import Shop
from palclient.issuing import Feature
from tests.support.fixtures.dialogs import start_signed_server
from tests.support.fixtures.example_shop import serve_shop
from tests.support.processes.children import wait_until
from tests.support.processes.servers import ServerProcess


@contextmanager
def run_shop_and_server(directory, local_license):
    """Run the example shop and a license server.

    Yield both, with the trial license and a function that builds the application's JSON arguments.
    """
    shop = Shop(str(directory / "shop.db"), local_license.key)
    expiry_date = datetime.now(UTC).date() + timedelta(200)
    with serve_shop(shop) as url, ServerProcess(directory / "server") as server:
        start_signed_server(
            server, local_license, Feature("SKETCH", seats=1, expires=expiry_date, borrow_hours=336)
        )
        yield SimpleNamespace(
            shop=shop,
            server=server,
            trial=local_license.write_trial("SKETCH", days=5).read_bytes(),
            arguments=lambda **extra_arguments: json.dumps(
                {"shop": url, "key": local_license.key.public, **extra_arguments}
            ),
        )


def buy_license_and_borrow_seat(dialog, services):
    """Drive a newly installed example application through a purchase, then through borrowing."""
    _buy_license(dialog, services)
    _borrow_seat(dialog, services.server)


def _buy_license(dialog, services):
    """Open the shop from the trial reminder, then enter a wrong license key and a valid one."""
    dialog.wait_for_text("Trial of Sketch: 5 days left", "Buy...", "Continue")
    dialog.save_screenshot("1-reminder")
    dialog.press_button("Buy...")
    dialog.wait_for_text("Finish your purchase", "License key:", "buy?computer=")
    computer_id = "\n".join(dialog.snapshot["texts"]).partition("buy?computer=")[2][:12]
    dialog.save_screenshot("1-purchase")
    dialog.wait_for_value("opened_urls", [f"https://shop.example/buy?computer={computer_id}"])
    dialog.press_keys("Escape")
    # Wait until the main window is running: its title is set (Tk), or it has a lease (Qt).
    dialog.wait_for_value(
        "root.title()" if dialog.toolkit == "Tk" else "editor.lease and 'Sketch'", "Sketch"
    )

    # A key that the shop never sold is rejected.
    dialog.child.send_line("open_license_window()")
    dialog.wait_for_text("Trial of Sketch", "Buy...", "Close")
    dialog.save_screenshot("2-trial")
    dialog.press_button("Enter a license...")
    dialog.wait_for_text("License key:")
    dialog.submit_text("ABCD-0000")
    dialog.wait_for_text("key was not recognized")
    dialog.save_screenshot("3-wrong-key")

    # Clear the field, and enter the key that the shop issues for order 17.
    dialog.press_keys("Home", "shift+End", "BackSpace")
    dialog.submit_text(services.shop.sell("17", "Müller & Söhne"))
    dialog.wait_for_text("Thank you", "Müller & Söhne")
    dialog.save_screenshot("4-thanks")
    dialog.press_keys("Return")
    dialog.wait_for_value("len(dialogs())", "0")

    # The license window now shows the purchased license.
    dialog.child.send_line("open_license_window()")
    dialog.wait_for_text("licensed on this computer", "Müller & Söhne", "Deactivate...")
    dialog.save_screenshot("4-licensed")


def _borrow_seat(dialog, server):
    """Switch to a license server, borrow a seat, and check that it stays borrowed after exit."""
    dialog.press_button("Use a server...")
    dialog.wait_for_text("Enter your license server")
    dialog.save_screenshot("5-server")
    dialog.submit_text(server.servername)
    dialog.wait_for_text("from your server", server.servername, "Borrow until")
    dialog.save_screenshot("6-seat")
    assert server.pool("SKETCH")["in_use"] == 1

    # Borrow the seat, return it early, and borrow it again.
    dialog.press_button("Borrow")
    dialog.wait_for_text("You have borrowed Sketch", "Extend until", "is borrowed until")
    dialog.save_screenshot("7-loan")
    dialog.press_button("Return now")
    dialog.wait_for_text("was returned", "Borrow until")
    dialog.press_button("Borrow")
    dialog.wait_for_text("is borrowed until")

    # Copy the support details from the Help page, then close the window.
    dialog.press_button("Help")
    dialog.wait_for_text("help@shop.example", "Computer ID")
    dialog.press_button("Copy details")
    dialog.wait_for_text("details were copied")
    dialog.save_screenshot("8-details")
    dialog.press_keys("Escape")
    dialog.wait_for_text("You have borrowed Sketch")
    dialog.press_keys("Escape")
    dialog.wait_for_value("len(dialogs())", "0")

    dialog.child.send_line("quit_application()")
    assert dialog.child.wait_for_exit() == 0
    assert "Error" not in dialog.child.stderr
    wait_until(lambda: server.pool("SKETCH")["in_use"] == 1, "the seat stays borrowed")
