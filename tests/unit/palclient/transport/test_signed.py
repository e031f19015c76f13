"""A client with publisher keys accepts what an honest server grants, and at most one day more."""

import json
import random
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from hashlib import sha256

import pytest

from palclient import read_license_file
from palclient.core.flow import HttpResponse
from palclient.core.wire.signatures import signed_payload
from palclient.licenses.file.signing import new_key
from palclient.licenses.validation import validate_files
from palclient.transport import signed
from palclient.transport.signed import new_verifier
from palclient.transport.signed_license import read_signed_license
from palserver.config.files.client_license import format_client_license
from palserver.licensing.rules.pool_lines import build_pool_lines
from tests.support.licenses import make_signed_license

PUBLISHER_KEY = new_key()
SERVER_KEY = new_key()
HEADER = f"SERVER lic1 ANY 27000 KEY={SERVER_KEY.public.hex()}\nVENDOR acme"
DAY = timedelta(days=1)
LAST_DAY = date(2031, 6, 30)
MIDNIGHT = datetime(2031, 7, 1, tzinfo=UTC)
EXPIRED = "its license for CAD has expired"
DAYS = [date(2031, 6, 10 + number) for number in range(5)]
ZONES = [timezone(timedelta(hours=hours)) for hours in (-11, 0, 5.75, 14, 23 + 59 / 60)]


def sign(*lines):
    return make_signed_license(PUBLISHER_KEY, HEADER, *lines)


def read_license(text):
    return read_signed_license(text, [PUBLISHER_KEY.public])


def count_accepted_seats(text, feature, today):
    verified = read_license(text)
    return sum(not verified.explain_rejection(feature, count, today) for count in range(1, 100))


def serve(orders, day):
    """Return a server's pools on ``day``, and the license text that it sends to clients."""
    served = validate_files([read_license_file(text.encode()) for text in orders], today=day)
    assert not served.errors
    return build_pool_lines(served.license), format_client_license(served.license, day)


@pytest.mark.parametrize(
    "kind, start",
    [("FEATURE", ""), ("FEATURE", "START=30-jun-2031"), ("INCREMENT", "START=1-jul-2031")],
)
def test_extra_day_does_not_add_old_license_to_renewal(kind, start):
    text = sign(f"{kind} CAD acme 1.0 30-jun-2031 7", f"{kind} CAD acme 1.0 30-jun-2032 4 {start}")
    assert count_accepted_seats(text, "CAD", LAST_DAY + DAY) == 7
    assert count_accepted_seats(text, "CAD", LAST_DAY + 2 * DAY) == 4


def test_component_of_redefined_package_is_accepted_beside_expired_evaluation():
    orders = [
        sign('PACKAGE PRO acme 1.0 COMPONENTS="CAD DRAW"', "FEATURE PRO acme 1.0 permanent 6"),
        sign("FEATURE CAM acme 1.0 1-jan-2030 1"),
        sign('PACKAGE PRO acme 1.0 COMPONENTS="CAD CAM"', "INCREMENT PRO acme 1.0 permanent 2"),
    ]
    _, text = serve(orders, LAST_DAY)
    assert read_license(text).explain_rejection("CAM", 2, LAST_DAY) == ""


@pytest.mark.parametrize("components, seats", [("CAD:1.0:4", 32), ("CAD:1.0:2 CAD:2.0:3", 40)])
def test_line_counts_once_with_its_best_package_definition(components, seats):
    packages = [f'PACKAGE PRO acme COMPONENTS="{names}"' for names in ("CAD", components)]
    text = sign(*packages, "FEATURE PRO acme 1.0 permanent 5 OVERDRAFT=3")
    assert count_accepted_seats(text, "CAD", LAST_DAY) == seats
    assert count_accepted_seats(text, "PRO", LAST_DAY) == 8


def test_unused_definition_of_tampered_package_does_not_affect_other_feature():
    packages = [f'PACKAGE PRO acme COMPONENTS="{name}"' for name in ("CAD", "CAM")]
    text = sign(*packages, "FEATURE PRO acme 1.0 permanent 5", "FEATURE CAM acme 1.0 permanent 2")
    text += "INCREMENT PRO acme 1.0 permanent 9\n"
    assert count_accepted_seats(text, "CAM", LAST_DAY) == 2
    assert count_accepted_seats(text, "CAD", LAST_DAY) == 0


def set_date(monkeypatch, today):
    """Replace the verifier's ``date`` class, as freezegun does."""
    monkeypatch.setattr(signed, "date", type("FrozenDate", (date,), {"today": lambda: today}))


def explain_borrowed_seat(verifier, borrowed_until):
    """Verify a seat that was borrowed under a license that expires on LAST_DAY."""
    text = sign("FEATURE CAD acme 1.0 30-jun-2031 3 BORROW")
    return explain_grant(verifier, text, borrowed_until=borrowed_until)


def explain_grant(verifier, text, **fields):
    grant = {"feature": "CAD", "count": 1, "license": text, **fields}
    body = json.dumps(grant).encode()
    digest = sha256(text.encode()).hexdigest()
    signature = SERVER_KEY.private.sign(signed_payload("id", 201, digest, body))
    header = f"{digest}.{SERVER_KEY.public.hex()}.{signature.hex()}"
    response = HttpResponse(
        request_id=0, now=0, sent_at=0, status=201, content_type="", body=body, signature=header
    )
    return verifier.explain_untrusted(response, "id")


@pytest.mark.parametrize("zone", ZONES, ids=str)
def test_borrowed_seat_is_trusted_until_midnight_utc(monkeypatch, zone):
    set_date(monkeypatch, (MIDNIGHT - timedelta(seconds=1)).astimezone(zone).date())
    assert explain_borrowed_seat(new_verifier([PUBLISHER_KEY.public]), MIDNIGHT.isoformat()) == ""


@pytest.mark.parametrize("until", ["2031-07-01T00:00:01Z", "2031-06-30T20:00:00-11:00", "x", None])
def test_seat_borrowed_beyond_license_gets_no_extra_day(monkeypatch, until):
    set_date(monkeypatch, LAST_DAY + DAY)
    assert explain_borrowed_seat(new_verifier([PUBLISHER_KEY.public]), until) == EXPIRED


@pytest.mark.parametrize("count", [1, 5])
@pytest.mark.parametrize("days, problem", [(1, ""), (2, EXPIRED)])
def test_seat_of_ended_line_is_expired_beside_permanent_line(monkeypatch, count, days, problem):
    text = sign("FEATURE CAD acme 1.0 permanent 2", "INCREMENT CAD acme 1.0 30-jun-2031 3")
    set_date(monkeypatch, LAST_DAY + days * DAY)
    verifier = new_verifier([PUBLISHER_KEY.public])
    assert explain_grant(verifier, text, count=count, license_expires="2031-06-30") == problem


def test_verifier_does_not_keep_frozen_date(monkeypatch):
    set_date(monkeypatch, LAST_DAY + 2 * DAY)
    verifier = new_verifier([PUBLISHER_KEY.public])
    assert explain_borrowed_seat(verifier, MIDNIGHT.isoformat()) == EXPIRED
    set_date(monkeypatch, LAST_DAY)
    assert explain_borrowed_seat(verifier, MIDNIGHT.isoformat()) == ""


@dataclass
class RandomOrder:
    """One license file. ``components`` defines the package PRO, as pairs of name and multiplier."""

    kind: str
    name: str
    version: str
    seats: int
    start: date
    expiry: date
    package_version: str
    components: list[tuple[str, int]]
    text: str


def make_order(rng, number):
    kind = rng.choice(["FEATURE", "INCREMENT"])
    name = rng.choice(["PRO", "PRO", "CAD", "CAM"])
    version = rng.choice(["1.0", "1.0", "2.0"])
    count = rng.randint(1, 9)
    overdraft = rng.choice([0, 0, 2])
    start = rng.choice([date(2030, 1, 1), date(2030, 1, 1), *DAYS])
    expiry = rng.choice([day for day in (*DAYS, date(2040, 1, 1)) if day >= start])
    line = f"{kind} {name} acme {version} {expiry:%d-%b-%Y} {count} START={start:%d-%b-%Y}"
    line += f" SN={number} VENDOR_STRING={rng.choice(['gold', 'silver'])}"
    line += f" OVERDRAFT={overdraft}" if overdraft else ""
    line += rng.choice(["", "", "", f" SUPERSEDE ISSUED={number + 1}-jan-2031"])
    lines = [line]
    package_version = rng.choice([version, ""])
    components = []
    if name == "PRO":
        components = [(part, rng.randint(1, 3)) for part in rng.choices(["CAD", "CAM"], k=2)]
        names = " ".join(f"{part}:{n + 1}.0:{times}" for n, (part, times) in enumerate(components))
        lines.append(f'PACKAGE PRO acme {package_version} COMPONENTS="{names}"')
    seats = count + overdraft
    text = sign(*lines)
    return RandomOrder(kind, name, version, seats, start, expiry, package_version, components, text)


def make_orders(rng):
    return [make_order(rng, number) for number in range(rng.randint(2, 4))]


def count_capacity(lines):
    """Return how many seats a server grants from a pool's valid lines."""
    seats_by_order = Counter()
    for line in lines:
        seats_by_order[line.overlap_group, line.overlap_rank] += line.seats
    largest_orders = Counter()
    for (group, _), seats in seats_by_order.items():
        largest_orders[group] = max(largest_orders[group], seats)
    return largest_orders.total()


@pytest.mark.long
def test_client_accepts_whatever_honest_server_grants():
    grant_count = 0
    for seed in range(40):
        rng = random.Random(seed)
        orders = [order.text for order in make_orders(rng)]
        for day in DAYS:
            pools, text = serve(orders, day)
            verified = read_license(text)
            first_second = datetime(day.year, day.month, day.day, tzinfo=UTC)
            moments = (first_second, first_second + DAY - timedelta(seconds=1))
            client_dates = {moment.astimezone(zone).date() for moment in moments for zone in ZONES}
            now_s = first_second.timestamp()
            for feature, pool in pools.items():
                lines = [line for line in pool if line.from_s <= now_s < line.until_s]
                for line in lines:
                    grant_count += 1
                    expiry = datetime.fromtimestamp(line.until_s - 1, UTC).date()
                    terms = {"license_expires": str(expiry), "vendor_string": line.vendor_string}
                    for today in client_dates:
                        problem = verified.explain_rejection(feature, count_capacity(lines), today)
                        assert problem == "", (seed, day, today)
                        assert verified.find_terms({"feature": feature, **terms}, today) == terms
    assert grant_count > 300


def count_best_seats(order, orders, feature):
    """Return the seats of ``feature`` that an order has with the most generous definition."""
    if order.name != "PRO" or feature == "PRO":
        return order.seats if order.name == feature else 0
    return order.seats * max(
        sum(times for name, times in other.components if name == feature)
        for other in orders
        if other.package_version in ("", order.version)
    )


def compute_seat_limit(orders, feature, today):
    """Return the larger of the unexpired seats and those that a server could grant yesterday."""
    unexpired_seats = 0
    increments = 0
    largest_orders = Counter()
    for order in orders:
        seats = count_best_seats(order, orders, feature)
        if order.expiry >= today:
            unexpired_seats += seats
        if not order.start <= today - DAY <= order.expiry:
            continue
        if order.kind == "INCREMENT":
            increments += seats
        else:
            largest_orders[order.name] = max(largest_orders[order.name], seats)
    return max(unexpired_seats, increments + largest_orders.total())


@pytest.mark.long
def test_dishonest_server_gains_only_one_day():
    """It sends any selection of its signed lines, in any order and with repetitions."""
    for seed in range(100):
        rng = random.Random(seed)
        orders = make_orders(rng)
        bodies = [order.text.removeprefix(HEADER).replace("\\\n", "") for order in orders]
        lines = [line for body in bodies for line in body.strip().splitlines()]
        for selection in (lines, rng.choices(lines, k=2 * len(lines))):
            verified = read_license("\n".join([HEADER, *selection, ""]))
            for feature in verified.seats if verified else ():
                for today in (*DAYS, DAYS[-1] + DAY, DAYS[-1] + 2 * DAY):
                    limit = compute_seat_limit(orders, feature, today)
                    assert verified.explain_rejection(feature, limit + 1, today), (seed, today)
