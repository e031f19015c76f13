"""A shop that sells license keys and exchanges them for node-locked licenses.

Requires ``palclient[server]``, which includes Starlette and uvicorn, and ``publisher.pem`` in the
working directory. ``python shop.py --help`` lists the commands for sales and support. Only ``POST
/activate`` and ``POST /deactivate`` are public; ``activation.py`` is the client side.
"""

import argparse
import inspect
import json
import re
import secrets
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any

import uvicorn
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

from palclient import ConfigError
from palclient.issuing import Feature, PublisherKey, issue_license

VENDOR = "acme"
FEATURE = "SKETCH"
# A key that is sold now covers all versions up to VERSION. Raise it before each major release.
VERSION = "1.0"
ALL_VERSIONS = "9999999999"  # for subscriptions: no release has a higher number
# License files cannot be revoked, so they expire. This limits how long a released computer works.
TERM = timedelta(days=365)
# Subscriptions get short-lived licenses that the application renews. The grace period after the
# paid term exceeds remind_days, so a subscriber who pays on the last day sees no reminder.
SHORT_TERM = timedelta(days=30)
GRACE = timedelta(days=14)
# Limits per key: releases by support, and deactivations by the customer within one TERM.
MAX_RELEASES = 3
MAX_DEACTIVATIONS = 3
REQUEST_LIMIT_BYTES = 1024
KEY_ALPHABET = "23456789ABCDEFGHJKLMNPQRSTUVWXYZ"  # without 0, 1, I and O, which people confuse

ID_COLUMNS = "key TEXT NOT NULL REFERENCES sales, computer_id TEXT NOT NULL"
SCHEMA = f"""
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
-- Subscription keys get short-lived licenses. Their last_day is the last paid day.
CREATE TABLE IF NOT EXISTS subscriptions (key TEXT PRIMARY KEY REFERENCES sales);
-- An activation occupies one of the key's slots until its last license expires.
CREATE TABLE IF NOT EXISTS activations ({ID_COLUMNS}, PRIMARY KEY (key, computer_id));
CREATE TABLE IF NOT EXISTS licenses ({ID_COLUMNS}, last_day TEXT, PRIMARY KEY (key, computer_id));
CREATE TABLE IF NOT EXISTS released ({ID_COLUMNS}, PRIMARY KEY (key, computer_id));
CREATE TABLE IF NOT EXISTS last_asked ({ID_COLUMNS}, day TEXT, PRIMARY KEY (key, computer_id));
CREATE TABLE IF NOT EXISTS deactivations (key TEXT NOT NULL REFERENCES sales, day TEXT NOT NULL);
CREATE INDEX IF NOT EXISTS deactivations_of_key ON deactivations (key);
-- The 0.4.0 shop did not record licenses, but none of them expires later than its sale.
INSERT OR IGNORE INTO licenses
    SELECT key, computer_id, last_day FROM activations JOIN sales USING (key);
"""  # noqa: S608 - made of constants

Sale = dict[str, Any]  # a row of the sales table, plus the fields that `_read_sale` adds


class RequestRejected(Exception):
    """A rejected request, with a message for the customer or support staff."""


class Shop:
    """The sales database, stored in SQLite. Safe to share between threads and processes."""

    def __init__(self, database: str, publisher: PublisherKey) -> None:
        self._database = database
        self._publisher = publisher
        # The database holds every license key, so only its owner may read it.
        Path(database).touch(0o600)
        with suppress(PermissionError):  # It belongs to another account.
            Path(database).chmod(0o600)
        with self._transaction() as db:
            for statement in SCHEMA.split(";"):
                db.execute(statement)

    def sell(self, order_id: str, customer: str, computers: int = 1) -> str:
        """Return the key for an order. Idempotent, so payment services can safely retry."""
        return self._add_sale(order_id, customer, computers, _today() + TERM, renews=False)

    def subscribe(self, order_id: str, customer: str, computers: int, last_day: date) -> str:
        """Sell a subscription, paid through the last day, with short licenses for all versions."""
        return self._add_sale(order_id, customer, computers, last_day, renews=True)

    def activate(self, key: str, computer_id: str) -> str:
        """Issue a license for the key's full term, to send by email. Works after a release too."""
        computer_id = _normalize_computer_id(computer_id)
        with self._open_sale(key) as (db, sale):
            activation = (sale["key"], computer_id)
            db.execute("DELETE FROM released WHERE key = ? AND computer_id = ?", activation)
            return self._issue(db, sale, computer_id, date.max)

    def activate_online(self, key: str, computer_id: str) -> str:
        """Issue a license to an application, on activation or automatic renewal."""
        computer_id = _normalize_computer_id(computer_id)
        with self._open_sale(key) as (db, sale):
            try:
                # Otherwise its next renewal would take the slot that was freed for a new computer.
                if computer_id in sale["released"]:
                    raise RequestRejected(
                        "This key was moved to another computer. Contact support to move it back."
                    )
                max_expiry = _today() + SHORT_TERM if sale["renews"] else date.max
                return self._issue(db, sale, computer_id, max_expiry)
            finally:
                # Record refusals too, but only for previously licensed computers. Otherwise anyone
                # with a leaked key could fill the table with invented IDs.
                db.execute(
                    "REPLACE INTO last_asked SELECT key, computer_id, ? FROM licenses"
                    " WHERE key = ? AND computer_id = ?",
                    (str(_today()), sale["key"], computer_id),
                )
                db.commit()

    def deactivate(self, key: str, computer_id: str) -> None:
        """Free a computer's activation slot at its user's request."""
        computer_id = _normalize_computer_id(computer_id)
        with self._open_sale(key) as (db, sale):
            activation = (sale["key"], computer_id)
            # A client retries if the response is lost, so deactivation must be idempotent.
            if computer_id not in sale["in_use_on"]:
                return
            # A copy of the license file keeps working, so each deactivation may add a computer.
            if sale["deactivations_left"] <= 0:
                raise RequestRejected(
                    "This license key has reached its transfer limit. Please contact support."
                )
            db.execute("INSERT INTO deactivations VALUES (?, ?)", (sale["key"], str(_today())))
            db.execute("DELETE FROM activations WHERE key = ? AND computer_id = ?", activation)

    def release(self, key: str, computer_id: str) -> None:
        """Free a computer's activation slot. It keeps its license, but cannot renew it."""
        computer_id = computer_id.upper()
        with self._open_sale(key) as (db, sale):
            activation = (sale["key"], computer_id)
            if computer_id not in sale["in_use_on"]:
                raise RequestRejected(f"This key is not in use on {computer_id}.")
            if sale["releases_left"] == 0:
                raise RequestRejected("No more computers can be released from this license key.")
            db.execute("DELETE FROM activations WHERE key = ? AND computer_id = ?", activation)
            db.execute("INSERT OR IGNORE INTO released VALUES (?, ?)", activation)
            db.execute(
                "UPDATE sales SET releases_left = releases_left - 1 WHERE key = ?", (sale["key"],)
            )

    def renew(self, key: str, last_day: date, *, shorten: bool = False) -> str | None:
        """Change the last paid day. Takes effect with each computer's next license."""
        with self._open_sale(key) as (db, sale):
            # Payment notifications can arrive out of order, and must not take paid time away.
            if str(last_day) < sale["last_day"] and not shorten:
                raise RequestRejected(
                    f"This key is valid until {sale['last_day']}. If that date is a mistake,"
                    " add --shorten. Licenses that were already issued keep their dates."
                )
            db.execute("UPDATE sales SET last_day = ? WHERE key = ?", (str(last_day), sale["key"]))
        return _warn_if_blocked(sale)

    def upgrade(self, key: str, version: str) -> str | None:
        """Make a key's future licenses cover this version. Subscriptions already cover all."""
        Feature(FEATURE, version=version)  # validate the version
        with self._open_sale(key) as (db, sale):
            db.execute("UPDATE sales SET version = ? WHERE key = ?", (version, sale["key"]))
        return _warn_if_blocked(sale)

    def block(self, key: str) -> None:
        """Issue no more licenses for a key that was refunded or has leaked."""
        with self._open_sale(key) as (db, sale):
            db.execute("UPDATE sales SET is_blocked = 1 WHERE key = ?", (sale["key"],))

    def show(self, key: str) -> str:
        """Describe a sale and its computers, as JSON."""
        with self._open_sale(key) as (_, sale):
            return json.dumps(sale, indent=2, ensure_ascii=False)

    def find(self, text: str) -> str:
        """Search sales by order ID or part of the customer's name, and list them as JSON."""
        with self._transaction() as db:
            sales = [
                _read_sale(db, key)
                for key, order_id, name in db.execute("SELECT key, order_id, customer FROM sales")
                if text == order_id or text.casefold() in name.casefold()
            ]
        return json.dumps(sales, indent=2, ensure_ascii=False)

    def _add_sale(
        self, order_id: str, customer: str, computers: int, last_day: date, *, renews: bool
    ) -> str:
        """Record a sale and return its new key, or the existing key if the order is a duplicate."""
        # Reject an invalid name now, rather than when the customer activates the key.
        Feature(FEATURE, vendor_string=customer)
        if computers < 1:
            raise RequestRejected("A key needs at least one computer.")
        key = _format_key("".join(secrets.choice(KEY_ALPHABET) for _ in range(20)))
        with self._transaction() as db:
            cursor = db.execute("SELECT key FROM sales WHERE order_id = ?", (order_id,))
            if existing_sale := cursor.fetchone():
                return str(existing_sale["key"])
            if last_day < _today():
                raise RequestRejected(f"{last_day} is in the past.")
            sale = (key, order_id, customer, VERSION, computers, str(last_day), MAX_RELEASES)
            db.execute("INSERT INTO sales VALUES (?, ?, ?, ?, ?, ?, ?, 0)", sale)
            if renews:
                db.execute("INSERT INTO subscriptions VALUES (?)", (key,))
        return key

    def _issue(self, db: sqlite3.Connection, sale: Sale, computer_id: str, max_expiry: date) -> str:
        """Return a license that expires with the key, or on ``max_expiry`` if that is earlier."""
        version = ALL_VERSIONS if sale["renews"] else sale["version"]
        grace = GRACE if sale["renews"] else timedelta()
        # The grace period is added last, since a key may be paid until date.max.
        last_day = min(date.fromisoformat(sale["last_day"]), max_expiry - grace) + grace
        if sale["is_blocked"]:
            raise RequestRejected("This key is no longer valid. Please contact support.")
        if last_day < _today():
            raise RequestRejected(f"This key expired on {last_day}. Please renew it in our shop.")
        if len({*sale["in_use_on"], computer_id}) > sale["computers"]:
            raise RequestRejected(
                "This key is already in use on the maximum number of computers. Deactivate it on"
                " one of them, or contact support to move it."
            )
        # Always issue a fresh license, to deliver renewals and to recover from a wrong clock.
        feature = Feature(
            FEATURE, version=version, expires=last_day, vendor_string=sale["customer"]
        )
        text = issue_license(self._publisher, vendor=VENDOR, hostid=computer_id, features=[feature])
        db.execute("INSERT OR IGNORE INTO activations VALUES (?, ?)", (sale["key"], computer_id))
        db.execute(
            "INSERT INTO licenses VALUES (?, ?, ?) ON CONFLICT (key, computer_id)"
            " DO UPDATE SET last_day = max(last_day, excluded.last_day)",
            (sale["key"], computer_id, str(last_day)),
        )
        return text

    @contextmanager
    def _open_sale(self, key: str) -> Iterator[tuple[sqlite3.Connection, Sale]]:
        with self._transaction() as db:
            yield db, _read_sale(db, _format_key(key))

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self._database, timeout=20)) as db, db:
            db.row_factory = sqlite3.Row
            # Lock before reading. Otherwise two computers could both find the last slot free.
            db.execute("BEGIN IMMEDIATE")
            yield db


def _read_sale(db: sqlite3.Connection, key: str) -> Sale:
    """Load a key's sale with its activation state. Raises RequestRejected for an unknown key."""

    def select(columns_and_table: str, condition: str = "") -> list[Any]:
        """Return this key's rows. ``condition`` may use :today and :since (one term ago)."""
        values = {"key": key, "today": str(_today()), "since": str(_today() - TERM)}
        query = f"SELECT {columns_and_table} WHERE key = :key {condition}"
        return db.execute(query, values).fetchall()

    sales = select("* FROM sales")
    if not sales:
        raise RequestRejected(
            "This key was not recognized. Please check it against the one in your order."
        )
    activations = select(
        "computer_id FROM activations JOIN licenses USING (key, computer_id)",
        "AND last_day >= :today",
    )
    recent_deactivations = select("* FROM deactivations", "AND day >= :since")
    return {
        **sales[0],
        "renews": len(select("* FROM subscriptions")),  # 1 for a subscription, otherwise 0
        "in_use_on": sorted(row[0] for row in activations),
        # The computers whose activation was canceled by support staff.
        "released": sorted(row[0] for row in select("computer_id FROM released")),
        "deactivations_left": MAX_DEACTIVATIONS - len(recent_deactivations),
        # The date of each computer's latest license request.
        "last_asked": dict(select("computer_id, day FROM last_asked")),
    }


def _warn_if_blocked(sale: Sale) -> str | None:
    if sale["is_blocked"]:
        return "The sale was updated, but its key is blocked. Issue a new key to the customer."
    return None


def _normalize_computer_id(computer_id: str) -> str:
    if not re.fullmatch("[0-9A-Fa-f]{12}", computer_id):
        raise RequestRejected("This is not a valid computer ID.")
    return computer_id.upper()


def _format_key(text: str) -> str:
    """Normalize a key to uppercase groups of five, ignoring spaces and dashes."""
    return "-".join(re.findall(".{1,5}", re.sub("[^0-9A-Z]", "", text.upper())))


def _today() -> date:
    return datetime.now(UTC).date()


def make_app(shop: Shop) -> Starlette:
    """Return the web application. Put it behind a proxy with TLS."""

    async def handle_request(request: Request) -> JSONResponse:
        """Activate or deactivate the key in a size-limited JSON request."""
        body = b""
        async for chunk in request.stream():
            body += chunk
            if len(body) > REQUEST_LIMIT_BYTES:
                return JSONResponse({"refusal": "The key is too long."}, 413)
        try:
            payload = json.loads(body)
            key = str(payload["key"])
            computer_id = str(payload["computer_id"])
        except (ValueError, TypeError, KeyError, RecursionError):
            return JSONResponse({"error": "Send JSON with key and computer_id."}, 400)
        try:
            if request.scope["path"].endswith("/deactivate"):
                await run_in_threadpool(shop.deactivate, key, computer_id)
                return JSONResponse({"deactivated": computer_id})
            text = await run_in_threadpool(shop.activate_online, key, computer_id)
        except RequestRejected as refusal:
            return JSONResponse({"refusal": str(refusal)}, 403)
        return JSONResponse({"license": text})

    paths = ("/activate", "/deactivate")
    return Starlette(routes=[Route(path, handle_request, methods=["POST"]) for path in paths])


def serve(shop: Shop, port: int) -> None:
    """Serve activation requests on the loopback interface."""
    uvicorn.run(make_app(shop), host="127.0.0.1", port=port)


def _print(result: str) -> None:
    """Print a result without losing characters: Windows redirects output in a legacy code page."""
    try:
        print(result)
    except UnicodeEncodeError:
        if result.startswith(("{", "[")):
            print(json.dumps(json.loads(result), indent=2))
        else:
            # Replacing a character would invalidate the license's signature.
            sys.stdout.buffer.write(f"{result}\n".encode())


def main() -> None:
    """Run one shop command. Each command's arguments come from its function's signature."""
    parser = argparse.ArgumentParser(description="Sell and manage license keys.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    argument_types: dict[str, Any] = {"port": int, "computers": int, "last_day": date.fromisoformat}
    command_names = ["serve", "sell", "subscribe", "renew", "find", "show"]
    command_names += ["activate", "release", "upgrade", "block"]
    for name in command_names:
        run = getattr(Shop, name, serve)  # `serve` is the only command that is not a method.
        command = commands.add_parser(name, help=run.__doc__)
        command.set_defaults(run=run)
        for argument in list(inspect.signature(run).parameters)[1:]:
            if argument == "shorten":
                command.add_argument("--shorten", action="store_true", help="allow an earlier day")
            else:
                command.add_argument(argument, type=argument_types.get(argument, str))
    arguments = vars(parser.parse_args())
    run = arguments.pop("run")
    try:
        shop = Shop("shop.db", PublisherKey.load("publisher.pem"))
        _print(run(shop, **arguments) or "Done.")
    except (RequestRejected, ConfigError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
