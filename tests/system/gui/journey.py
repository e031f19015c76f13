"""One user's way through an example program: from the trial by a key to a borrowed seat."""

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
def publisher(folder, local_license):
    """Yield a shop, a site's server, and the arguments and the trial of the example."""
    shop = Shop(str(folder / "shop.db"), local_license.key)
    day = datetime.now(UTC).date() + timedelta(200)
    with serve_shop(shop) as url, ServerProcess(folder / "server") as server:
        start_signed_server(
            server, local_license, Feature("SKETCH", seats=1, expires=day, borrow_hours=336)
        )
        yield SimpleNamespace(
            shop=shop,
            server=server,
            trial=local_license.write_trial("SKETCH", days=5).read_bytes(),
            arguments=lambda **more: json.dumps(
                {"shop": url, "key": local_license.key.public, **more}
            ),
        )


def travel(user, world):
    """Work the program, which has just been started for the first time."""
    _buy(user, world)
    _borrow(user, world.server)


def _buy(user, world):
    user.sees("Trial of Sketch: 5 days left", "Buy...", "Continue")
    user.photographs("1-reminder")
    user.chooses("Buy...")
    user.sees("Finish your purchase", "License key:", "buy?computer=")
    computer = "\n".join(user.shown["texts"]).partition("buy?computer=")[2][:12]
    user.photographs("1-purchase")
    user.waits_for("opened", [f"https://shop.example/buy?computer={computer}"])
    user.presses("Escape")
    user.waits_for(
        "root.title()" if user.toolkit == "Tk" else "editor.lease and 'Sketch'", "Sketch"
    )

    user.child.send_line("show()")
    user.sees("Trial of Sketch", "Buy...", "Close")
    user.photographs("2-trial")
    user.chooses("Enter a license...")
    user.sees("License key:")
    user.types("ABCD-0000")
    user.sees("key was not recognized")
    user.photographs("3-wrong-key")
    user.presses("Home", "shift+End", "BackSpace")
    user.types(world.shop.sell("17", "Müller & Söhne"))
    user.sees("Thank you", "Müller & Söhne")
    user.photographs("4-thanks")
    user.presses("Return")
    user.waits_for("len(dialogs())", "0")
    user.child.send_line("show()")
    user.sees("licensed on this computer", "Müller & Söhne", "Deactivate...")
    user.photographs("4-licensed")


def _borrow(user, server):
    user.chooses("Use a server...")
    user.sees("Enter your license server")
    user.photographs("5-server")
    user.types(server.servername)
    user.sees("from your server", server.servername, "Borrow until")
    user.photographs("6-seat")
    assert server.pool("SKETCH")["in_use"] == 1

    user.chooses("Borrow")
    user.sees("You have borrowed Sketch", "Extend until", "is borrowed until")
    user.photographs("7-loan")
    user.chooses("Return now")
    user.sees("was returned", "Borrow until")
    user.chooses("Borrow")
    user.sees("is borrowed until")
    user.chooses("Help")
    user.sees("help@shop.example", "Computer ID")
    user.chooses("Copy details")
    user.sees("details were copied")
    user.photographs("8-details")
    user.presses("Escape")
    user.sees("You have borrowed Sketch")
    user.presses("Escape")
    user.waits_for("len(dialogs())", "0")
    user.child.send_line("end()")
    assert user.child.wait_for_exit() == 0
    assert "Error" not in user.child.stderr
    wait_until(lambda: server.pool("SKETCH")["in_use"] == 1, "the seat stays borrowed")
