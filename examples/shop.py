"""A shop that sells keys, and gives the program a license for a key and a computer.

It needs ``palclient[server]``, which brings Starlette and uvicorn, and ``publisher.pem`` in the
working directory. ``python shop.py --help`` lists the commands for sales and support. Only
``POST /activate`` and ``POST /deactivate`` are public; ``activation.py`` is the program's side.
"""

import argparse
import json
import re
import secrets
import sqlite3
import sys
from collections.abc import Awaitable, Callable, Iterator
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
# A subscription gets short licenses, which the program renews. They outlast the paid time by more
# than the program's remind_days, so that a subscriber who pays on the last day is not reminded.
SHORT_TERM, GRACE = timedelta(days=30), timedelta(days=14)
# How often support can release a computer of a key, and how often its owner can in one TERM.
RELEASES, DEACTIVATIONS = 3, 3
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
-- The keys that get short licenses. Their last_day is the last one that is paid.
CREATE TABLE IF NOT EXISTS subscriptions (key TEXT PRIMARY KEY REFERENCES sales);
-- An activation takes a place of its key until the last of its licenses has ended.
CREATE TABLE IF NOT EXISTS licenses (
    key TEXT NOT NULL REFERENCES sales,
    computer_id TEXT NOT NULL,
    last_day TEXT NOT NULL,
    PRIMARY KEY (key, computer_id)
);
CREATE TABLE IF NOT EXISTS released (
    key TEXT NOT NULL REFERENCES sales,
    computer_id TEXT NOT NULL,
    PRIMARY KEY (key, computer_id)
);
CREATE TABLE IF NOT EXISTS deactivations (key TEXT NOT NULL REFERENCES sales, day TEXT NOT NULL);
CREATE INDEX IF NOT EXISTS deactivations_of_key ON deactivations (key);
-- The shop of palclient 0.4.0 noted no licenses. None of them outlasts its sale.
INSERT OR IGNORE INTO licenses
    SELECT key, computer_id, last_day FROM activations JOIN sales USING (key);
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
        with self._transaction() as db:
            return _add_sale(db, order_id, customer, computers, _today() + TERM, renews=False)

    def subscribe(self, order_id: str, customer: str, computers: int, last_day: date) -> str:
        """Sell a key that is paid until the last day, and gets licenses of 30 days."""
        with self._transaction() as db:
            return _add_sale(db, order_id, customer, computers, last_day, renews=True)

    def activate(self, key: str, computer_id: str) -> str:
        """Return a license for the whole paid time, to send by mail; also after a release."""
        computer_id = _check_computer(computer_id)
        with self._transaction() as db:
            sale = _find_paid_sale(db, key)
            where = (sale["key"], computer_id)
            db.execute("DELETE FROM released WHERE key = ? AND computer_id = ?", where)
            return self._issue(db, sale, computer_id, date.fromisoformat(sale["last_day"]))

    def activate_online(self, key: str, computer_id: str) -> str:
        """Return a license to a program, whose user has typed the key or which renews by itself."""
        computer_id = _check_computer(computer_id)
        with self._transaction() as db:
            sale = _find_paid_sale(db, key)
            # Otherwise its next renewal would take the place that was freed for a new computer.
            if computer_id in _list_released(db, sale):
                raise Refused(
                    "This key was moved to another computer. Our support can move it back."
                )
            last_day = date.fromisoformat(sale["last_day"])
            if sale["renews"]:
                last_day = _today() + min(SHORT_TERM, last_day - _today() + GRACE)
            return self._issue(db, sale, computer_id, last_day)

    def deactivate(self, key: str, computer_id: str) -> None:
        """Free the place of a computer at its user's request."""
        computer_id = _check_computer(computer_id)
        with self._transaction() as db:
            sale = _find_sale(db, key)
            # A program whose answer was lost asks again. That must succeed, and count once.
            if computer_id not in _list_computers(db, sale):
                return
            # A copy of the license file goes on working, so each deactivation may add a computer.
            if _count_deactivations(db, sale) >= DEACTIVATIONS:
                raise Refused("This key has been moved too often. Please write to our support.")
            db.execute("INSERT INTO deactivations VALUES (?, ?)", (sale["key"], str(_today())))
            _free_place(db, sale, computer_id)

    def release(self, key: str, computer_id: str) -> None:
        """Make room for another computer. This one keeps its license, but gets no new one."""
        with self._transaction() as db:
            sale, computer_id = _find_sale(db, key), computer_id.upper()
            if computer_id not in _list_computers(db, sale):
                raise Refused(f"This key is not in use on {computer_id}.")
            if sale["releases_left"] == 0:
                raise Refused("No more computers of this key can be released.")
            _free_place(db, sale, computer_id)
            db.execute("INSERT OR IGNORE INTO released VALUES (?, ?)", (sale["key"], computer_id))
            db.execute(
                "UPDATE sales SET releases_left = releases_left - 1 WHERE key = ?", (sale["key"],)
            )

    def renew(self, key: str, last_day: date) -> None:
        """Move the last day that is paid. The next license of each computer follows it."""
        with self._transaction() as db:
            sale = _find_sale(db, key)
            if str(last_day) < sale["last_day"]:
                raise Refused(f"This key already lasts until {sale['last_day']}.")
            db.execute("UPDATE sales SET last_day = ? WHERE key = ?", (str(last_day), sale["key"]))

    def upgrade(self, key: str, version: str) -> None:
        """Let the next licenses of a key cover all versions up to this one."""
        Feature(FEATURE, version=version)  # raises for a version that no license can have
        with self._transaction() as db:
            sale = _find_sale(db, key)
            db.execute("UPDATE sales SET version = ? WHERE key = ?", (version, sale["key"]))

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
            computers = {
                "in_use_on": sorted(_list_computers(db, sale)),
                "released": sorted(_list_released(db, sale)),
                "deactivations_left": DEACTIVATIONS - _count_deactivations(db, sale),
            }
            return json.dumps({**sale, **computers}, indent=2)

    def _issue(
        self, db: sqlite3.Connection, sale: sqlite3.Row, computer_id: str, last_day: date
    ) -> str:
        """Return a license for a computer. One that the key already has is not counted again."""
        if len(_list_computers(db, sale) - {computer_id}) >= sale["computers"]:
            raise Refused(
                "This key is in use on as many computers as it allows. Deactivate it on one of"
                " them, or ask our support to move it."
            )
        db.execute("INSERT OR IGNORE INTO activations VALUES (?, ?)", (sale["key"], computer_id))
        db.execute(
            "INSERT INTO licenses VALUES (?, ?, ?) ON CONFLICT (key, computer_id)"
            " DO UPDATE SET last_day = max(last_day, excluded.last_day)",
            (sale["key"], computer_id, str(last_day)),
        )
        # Issued anew each time: that delivers a renewal, and helps after a wrong clock.
        sold = Feature(
            FEATURE, version=sale["version"], expires=last_day, vendor_string=sale["customer"]
        )
        return issue_license(self._publisher, vendor=VENDOR, hostid=computer_id, features=[sold])

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self._database, timeout=20)) as db, db:
            db.row_factory = sqlite3.Row
            # Lock before reading. Otherwise two computers could both find the last place free.
            db.execute("BEGIN IMMEDIATE")
            yield db


def _add_sale(
    db: sqlite3.Connection,
    order_id: str,
    customer: str,
    computers: int,
    last_day: date,
    *,
    renews: bool,
) -> str:
    # A name that no license can have must fail now, and not at the customer's desk.
    Feature(FEATURE, vendor_string=customer)
    if computers < 1:
        raise Refused("A key needs at least one computer.")
    if known := db.execute("SELECT key FROM sales WHERE order_id = ?", (order_id,)).fetchone():
        return known["key"]
    if last_day < _today():
        raise Refused(f"{last_day} is in the past.")
    key = _format_key("".join(secrets.choice(LETTERS) for _ in range(20)))
    db.execute(
        "INSERT INTO sales VALUES (?, ?, ?, ?, ?, ?, ?, 0)",
        (key, order_id, customer, VERSION, computers, str(last_day), RELEASES),
    )
    if renews:
        db.execute("INSERT INTO subscriptions VALUES (?)", (key,))
    return key


def _find_sale(db: sqlite3.Connection, typed: str) -> sqlite3.Row:
    sale = db.execute(
        "SELECT *, key IN (SELECT key FROM subscriptions) AS renews FROM sales WHERE key = ?",
        (_format_key(typed),),
    ).fetchone()
    if sale is None:
        raise Refused("We do not know this key. Please compare it with the one in your order.")
    return sale


def _find_paid_sale(db: sqlite3.Connection, typed: str) -> sqlite3.Row:
    sale = _find_sale(db, typed)
    if sale["is_blocked"]:
        raise Refused("This key is no longer valid. Please write to our support.")
    if sale["last_day"] < str(_today()):
        raise Refused(f"This key ended on {sale['last_day']}. Please renew it in our shop.")
    return sale


def _list_computers(db: sqlite3.Connection, sale: sqlite3.Row) -> set[str]:
    rows = db.execute(
        "SELECT computer_id FROM activations JOIN licenses USING (key, computer_id)"
        " WHERE key = ? AND last_day >= ?",
        (sale["key"], str(_today())),
    )
    return {computer_id for (computer_id,) in rows}


def _list_released(db: sqlite3.Connection, sale: sqlite3.Row) -> set[str]:
    rows = db.execute("SELECT computer_id FROM released WHERE key = ?", (sale["key"],))
    return {computer_id for (computer_id,) in rows}


def _count_deactivations(db: sqlite3.Connection, sale: sqlite3.Row) -> int:
    recent = (sale["key"], str(_today() - TERM))
    rows = db.execute("SELECT count(*) FROM deactivations WHERE key = ? AND day >= ?", recent)
    return rows.fetchone()[0]


def _free_place(db: sqlite3.Connection, sale: sqlite3.Row, computer_id: str) -> None:
    where = (sale["key"], computer_id)
    db.execute("DELETE FROM activations WHERE key = ? AND computer_id = ?", where)


def _check_computer(computer_id: str) -> str:
    if not re.fullmatch("[0-9A-Fa-f]{12}", computer_id):
        raise Refused("This is not the ID of a computer.")
    return computer_id.upper()


def _format_key(typed: str) -> str:
    """Return groups of five capitals, whatever blanks and dashes were typed."""
    return "-".join(re.findall(".{1,5}", re.sub("[^0-9A-Z]", "", typed.upper())))


def _today() -> date:
    return datetime.now(UTC).date()


def make_app(shop: Shop) -> Starlette:
    """Return the web application. Put it behind a proxy with TLS."""

    def activate(key: str, computer_id: str) -> dict[str, str]:
        return {"license": shop.activate_online(key, computer_id)}

    def deactivate(key: str, computer_id: str) -> dict[str, str]:
        shop.deactivate(key, computer_id)
        return {"deactivated": computer_id}

    return Starlette(
        routes=[
            Route("/activate", _make_endpoint(activate), methods=["POST"]),
            Route("/deactivate", _make_endpoint(deactivate), methods=["POST"]),
        ]
    )


def _make_endpoint(
    answer: Callable[[str, str], dict[str, str]],
) -> Callable[[Request], Awaitable[JSONResponse]]:
    async def endpoint(request: Request) -> JSONResponse:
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
            return JSONResponse(await run_in_threadpool(answer, key, computer_id))
        except Refused as refusal:
            return JSONResponse({"refusal": str(refusal)}, 403)

    return endpoint


def serve(shop: Shop, port: int) -> None:
    """Answer the programs, on this machine only."""
    uvicorn.run(make_app(shop), host="127.0.0.1", port=port)


def main() -> None:
    """Run one command."""
    parser = argparse.ArgumentParser(description="Sell keys, and help their owners.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    order = {"order_id": str, "customer": str, "computers": int}
    for run, arguments in (
        (serve, {"port": int}),
        (Shop.sell, order),
        (Shop.subscribe, {**order, "last_day": date.fromisoformat}),
        (Shop.show, {"key": str}),
        (Shop.activate, {"key": str, "computer_id": str}),
        (Shop.release, {"key": str, "computer_id": str}),
        (Shop.renew, {"key": str, "last_day": date.fromisoformat}),
        (Shop.upgrade, {"key": str, "version": str}),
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
