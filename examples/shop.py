"""A shop that sells keys, and gives the program a license for a key and a computer.

It needs ``palclient[server]``, which brings Starlette and uvicorn, and ``publisher.pem`` in the
working directory. ``python shop.py --help`` lists the commands for sales and support. Only
``POST /activate`` is public; ``activation.py`` is the program's side of it.
"""

import argparse
import json
import re
import secrets
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, date, datetime, timedelta

import uvicorn
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

from palclient import ConfigError
from palclient.issuing import Feature, PublisherKey, issue_license

VENDOR, FEATURE, VERSION = "acme", "SKETCH", "1.0"
# No file can be revoked, so every license ends: that limits what a released computer keeps.
TERM = timedelta(days=365)
RELEASES = 3
REQUEST_LIMIT_BYTES = 1024
LETTERS = "23456789ABCDEFGHJKLMNPQRSTUVWXYZ"  # without 0, 1, I and O, which people confuse

SCHEMA = """
CREATE TABLE IF NOT EXISTS sales (
    key TEXT PRIMARY KEY,
    order_id TEXT NOT NULL UNIQUE,
    customer TEXT NOT NULL,
    version TEXT NOT NULL,
    computers INTEGER NOT NULL,
    last_day TEXT NOT NULL,
    releases_left INTEGER NOT NULL,
    is_blocked INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE IF NOT EXISTS activations (
    key TEXT NOT NULL REFERENCES sales,
    computer_id TEXT NOT NULL,
    PRIMARY KEY (key, computer_id)
);
"""


class Refused(Exception):
    """Its text is for the customer, or for support."""


class Shop:
    """The sales, in one SQLite file. Any number of threads and processes may use it at a time."""

    def __init__(self, database: str, publisher: PublisherKey) -> None:
        self._database, self._publisher = database, publisher
        with self._transaction() as db:
            for statement in SCHEMA.split(";"):
                db.execute(statement)

    def sell(self, order_id: str, customer: str, computers: int = 1) -> str:
        """Return the key of an order: the same again if a payment service repeats its call."""
        # A name that no license can have must fail now, and not at the customer's desk.
        Feature(FEATURE, vendor_string=customer)
        if computers < 1:
            raise Refused("A key needs at least one computer.")
        key = _format_key("".join(secrets.choice(LETTERS) for _ in range(20)))
        with self._transaction() as db:
            db.execute(
                "INSERT INTO sales VALUES (?, ?, ?, ?, ?, ?, ?, 0)"
                " ON CONFLICT (order_id) DO NOTHING",
                (key, order_id, customer, VERSION, computers, str(_today() + TERM), RELEASES),
            )
            return db.execute("SELECT key FROM sales WHERE order_id = ?", (order_id,)).fetchone()[0]

    def activate(self, key: str, computer_id: str) -> str:
        """Return a license for a computer. One that the key already has is not counted again."""
        if not re.fullmatch("[0-9A-Fa-f]{12}", computer_id):
            raise Refused("This is not the ID of a computer.")
        computer_id = computer_id.upper()
        with self._transaction() as db:
            sale = _find_sale(db, key)
            last_day = date.fromisoformat(sale["last_day"])
            if sale["is_blocked"]:
                raise Refused("This key is no longer valid. Please write to our support.")
            if last_day < _today():
                raise Refused(f"This key ended on {last_day}. Please renew it in our shop.")
            if len(_list_computers(db, sale) - {computer_id}) >= sale["computers"]:
                raise Refused(
                    "This key is in use on as many computers as it allows. Our support can move it"
                    " to this one."
                )
            db.execute(
                "INSERT OR IGNORE INTO activations VALUES (?, ?)", (sale["key"], computer_id)
            )
            # Issued anew each time: that delivers a renewal, and helps after a wrong clock.
            sold = Feature(
                FEATURE, version=sale["version"], expires=last_day, vendor_string=sale["customer"]
            )
            return issue_license(
                self._publisher, vendor=VENDOR, hostid=computer_id, features=[sold]
            )

    def release(self, key: str, computer_id: str) -> None:
        """Make room for another computer. This one keeps its license until the last day."""
        with self._transaction() as db:
            sale, computer_id = _find_sale(db, key), computer_id.upper()
            if computer_id not in _list_computers(db, sale):
                raise Refused(f"This key is not in use on {computer_id}.")
            if sale["releases_left"] == 0:
                raise Refused("No more computers of this key can be released.")
            where = (sale["key"], computer_id)
            db.execute("DELETE FROM activations WHERE key = ? AND computer_id = ?", where)
            db.execute(
                "UPDATE sales SET releases_left = releases_left - 1 WHERE key = ?", where[:1]
            )

    def renew(self, key: str, last_day: date) -> None:
        """Move the last day. The customer then enters the same key again."""
        with self._transaction() as db:
            sale = _find_sale(db, key)
            if str(last_day) < sale["last_day"]:
                raise Refused(f"This key already lasts until {sale['last_day']}.")
            db.execute("UPDATE sales SET last_day = ? WHERE key = ?", (str(last_day), sale["key"]))

    def block(self, key: str) -> None:
        """Issue no more licenses for a key that was refunded or has leaked."""
        with self._transaction() as db:
            db.execute(
                "UPDATE sales SET is_blocked = 1 WHERE key = ?", (_find_sale(db, key)["key"],)
            )

    def show(self, key: str) -> str:
        """Describe a sale and its computers."""
        with self._transaction() as db:
            sale = _find_sale(db, key)
            return json.dumps({**sale, "in_use_on": sorted(_list_computers(db, sale))}, indent=2)

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self._database, timeout=20)) as db, db:
            db.row_factory = sqlite3.Row
            # Lock before reading. Otherwise two computers could both find the last place free.
            db.execute("BEGIN IMMEDIATE")
            yield db


def _find_sale(db: sqlite3.Connection, typed: str) -> sqlite3.Row:
    sale = db.execute("SELECT * FROM sales WHERE key = ?", (_format_key(typed),)).fetchone()
    if sale is None:
        raise Refused("We do not know this key. Please compare it with the one in your order.")
    return sale


def _list_computers(db: sqlite3.Connection, sale: sqlite3.Row) -> set[str]:
    rows = db.execute("SELECT computer_id FROM activations WHERE key = ?", (sale["key"],))
    return {computer_id for (computer_id,) in rows}


def _format_key(typed: str) -> str:
    """Return groups of five capitals, whatever blanks and dashes were typed."""
    return "-".join(re.findall(".{1,5}", re.sub("[^0-9A-Z]", "", typed.upper())))


def _today() -> date:
    return datetime.now(UTC).date()


def make_app(shop: Shop) -> Starlette:
    """Return the web application. Put it behind a proxy with TLS."""

    async def activate(request: Request) -> JSONResponse:
        body = b""
        async for chunk in request.stream():
            body += chunk
            if len(body) > REQUEST_LIMIT_BYTES:
                return JSONResponse({"refusal": "This is too long for a key."}, 413)
        try:
            asked = json.loads(body)
            key, computer_id = str(asked["key"]), str(asked["computer_id"])
        except (ValueError, TypeError, KeyError, RecursionError):
            return JSONResponse({"error": "Send JSON with key and computer_id."}, 400)
        try:
            return JSONResponse(
                {"license": await run_in_threadpool(shop.activate, key, computer_id)}
            )
        except Refused as refusal:
            return JSONResponse({"refusal": str(refusal)}, 403)

    return Starlette(routes=[Route("/activate", activate, methods=["POST"])])


def serve(shop: Shop, port: int) -> None:
    """Answer the programs, on this machine only."""
    uvicorn.run(make_app(shop), host="127.0.0.1", port=port)


def main() -> None:
    """Run one command."""
    parser = argparse.ArgumentParser(description="Sell keys, and help their owners.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    for run, arguments in (
        (serve, {"port": int}),
        (Shop.sell, {"order_id": str, "customer": str, "computers": int}),
        (Shop.show, {"key": str}),
        (Shop.activate, {"key": str, "computer_id": str}),
        (Shop.release, {"key": str, "computer_id": str}),
        (Shop.renew, {"key": str, "last_day": date.fromisoformat}),
        (Shop.block, {"key": str}),
    ):
        command = commands.add_parser(run.__name__, help=run.__doc__)
        command.set_defaults(run=run)
        for name, kind in arguments.items():
            command.add_argument(name, type=kind)
    given = vars(parser.parse_args())
    try:
        print(
            given.pop("run")(Shop("shop.db", PublisherKey.load("publisher.pem")), **given)
            or "Done."
        )
    except (Refused, ConfigError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
