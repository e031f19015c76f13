"""Two servers' entitlements differ if, and only if, their files would grant different seats."""

import json
import random
from datetime import date, timedelta

import pytest

from palclient import read_options_file
from palserver import clock
from palserver.model.entitlements import (
    compare_entitlements,
    describe_starts,
    index_entitlements,
)
from palserver.model.license_lines import count_seats, valid_spans
from palserver.model.timing import DAY_S

TODAY = date(2030, 3, 1)
CAD = "FEATURE CAD acme 1.0 30-jun-2030 5"
CAD_RENEWAL = "FEATURE CAD acme 1.0 30-jun-2031 5 START=1-jul-2030"
CAM_RENEWAL = "INCREMENT CAM acme 1.0 31-dec-2031 2 START=1-jul-2030"
FEA_ORDER = "INCREMENT FEA acme 1.0 permanent 2 START=1-sep-2030"


@pytest.fixture
def load(config_dir):
    """Return a function that loads a directory with one license file for each argument."""

    def load_orders(*orders):
        for path in config_dir.path.glob("*.lic"):
            path.unlink()
        for number, order in enumerate(orders):
            config_dir.write_license(*order.splitlines(), name=f"{number}.lic")
        return config_dir.load()

    return load_orders


def summarize(files, days_later=0):
    index = index_entitlements((files.lines, files.schedule.waiting_pools), files.options)
    return index.summarize(clock.wall_s() + days_later * DAY_S)


@pytest.mark.parametrize(
    "peer_orders, phrases",
    [
        ([FEA_ORDER], ["b lacks the license for CAD, CAM that starts on 2030-07-01"]),
        ([CAD_RENEWAL, FEA_ORDER], ["b lacks the license for CAM that starts on 2030-07-01"]),
        (
            [CAM_RENEWAL],
            [
                "b lacks the license for CAD that starts on 2030-07-01",
                "b lacks the license for FEA that starts on 2030-09-01",
            ],
        ),
        (
            [CAD_RENEWAL.replace(" 5 ", " 4 "), CAM_RENEWAL, FEA_ORDER],
            ["b has another license for CAD that starts on 2030-07-01"],
        ),
    ],
)
def test_difference_names_server_features_and_date(load, peer_orders, phrases):
    local = summarize(load(CAD, CAD_RENEWAL, CAM_RENEWAL, FEA_ORDER))
    peer = summarize(load(CAD, *peer_orders))
    assert compare_entitlements(local, peer) == {"licenses": True, "options": False}
    assert list(describe_starts("a", local, "b", peer)) == phrases
    if "lacks" in phrases[0]:
        assert list(describe_starts("b", peer, "a", local)) == phrases


def test_line_behind_main_file_starts_when_that_expires(load, config_dir):
    peer = summarize(load(CAD))
    load(CAD, "FEATURE CAD acme 1.0 30-jun-2031 5")
    local = summarize(config_dir.load("1.lic", "0.lic"))
    phrases = list(describe_starts("a", local, "b", peer))
    assert phrases == ["b lacks the license for CAD that starts on 2030-07-01"]


def test_increment_differs_from_overlapping_order(load):
    other = "FEATURE CAD acme 2.0 31-may-2030 3"
    first = summarize(load(CAD, other))
    second = summarize(load(CAD, other.replace("FEATURE", "INCREMENT")))
    assert compare_entitlements(first, second)["licenses"]


def test_servers_agree_while_only_one_has_passed_midnight(load):
    files = load(CAD, "FEATURE CAM acme 1.0 1-mar-2030 2", f"{FEA_ORDER[:-10]}2-mar-2030")
    before = summarize(files)
    after = summarize(files, days_later=1)
    assert compare_entitlements(before, after) == {"licenses": False, "options": False}
    assert list(describe_starts("a", before, "b", after)) == []
    assert "licenses" not in compare_entitlements(before, summarize(files, days_later=2))


@pytest.mark.parametrize(
    "first, second, differs",
    [
        ("EXCLUDE F USER Eve", "GROUPCASEINSENSITIVE OFF\nEXCLUDE F USER Eve", True),
        ("EXCLUDE F USER eve", "EXCLUDE F USER eva", True),
        ("TIMEOUT F 900", "TIMEOUT F 1800", True),
        ("EXCLUDE F USER eve", "# She has left.\n\nEXCLUDE  F USER eve", False),
        ("DEBUGLOG /var/log/lic1.log", "DEBUGLOG /var/log/lic2.log", False),
        ("# No rules yet.", None, False),
    ],
)
def test_options_differ_only_in_effect(first, second, differs):
    summaries = [
        index_entitlements((), text and read_options_file(text.encode())).summarize(0.0)
        for text in (first, second)
    ]
    assert compare_entitlements(*summaries)["options"] is differs


def format_day(days_later):
    return f"{TODAY + timedelta(days_later):%d-%b-%Y}"


def test_summary_of_large_license_is_small(load):
    lines = [
        f"INCREMENT F{number} acme 1.0 {format_day(50 + number)} 1 START={format_day(number % 12)}"
        for number in range(400)
    ]
    local = summarize(load("\n".join(lines)))
    assert len(json.dumps(local)) < 2000
    first, *_ = describe_starts("a", local, "b", summarize(load("\n".join(lines[::12]))))
    assert first.startswith("b lacks the license for F1, F109")
    assert first.endswith("more that starts on 2030-03-02")


def test_day_beyond_full_summary_is_not_reported_as_missing(load):
    lines = [
        f"INCREMENT F{day} acme 1.0 permanent 1 START={format_day(day)}" for day in range(1, 13)
    ]
    local = summarize(load("\n".join([CAD, *lines])))
    peer = summarize(load("\n".join([CAD, *lines[1:]])))
    phrases = ["b lacks the license for F1 that starts on 2030-03-02"]
    assert list(describe_starts("a", local, "b", peer)) == phrases
    assert list(describe_starts("b", peer, "a", local)) == phrases


def draw_order(rng):
    start = rng.choice([-9, -9, 2, 4])
    kind = rng.choice(["FEATURE", "FEATURE", "INCREMENT"])
    terms = (
        f"{rng.choice('12')}.0 {format_day(max(start, 0) + rng.randrange(5))} {rng.randint(1, 9)}"
    )
    supersede = f" ISSUED={format_day(-rng.randint(10, 90))} SUPERSEDE" * (rng.random() < 0.2)
    return f"{kind} {rng.choice('AB')} acme {terms} START={format_day(start)}{supersede}"


def list_seats_by_day(files):
    """Return what a server would serve on each day, without using the waiting lines."""
    seats = []
    for day in range(9):
        wall_s = clock.wall_s() + day * DAY_S
        for feature, lines in files.as_of(wall_s).lines.items():
            if spans := valid_spans(lines, wall_s):
                versions = {span.line.version for span in spans}
                seats.append((day, feature, count_seats(spans), max(versions)))
    return sorted(seats)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_missing_order_is_noticed_and_expired_one_is_not(load, seed):
    rng = random.Random(seed)
    noticed = 0
    for _ in range(15):
        orders = list(dict.fromkeys(draw_order(rng) for _ in range(rng.randint(2, 5))))
        complete = load(*orders)
        partial = load(*orders[1:])
        if list_seats_by_day(complete) != list_seats_by_day(partial):
            assert compare_entitlements(summarize(complete), summarize(partial))["licenses"], orders
            noticed += 1
        leftover = f"FEATURE {rng.choice('ABC')} acme 1.0 {format_day(-rng.randint(1, 9))} 7"
        assert summarize(load(leftover, *orders)) == summarize(complete), (leftover, orders)
    assert noticed
