"""Measure the time and memory that large options files need for matching clients."""

import gc
import statistics
import time
import tracemalloc

from benchmarks.pairs import ValueRow
from palclient import read_options_file
from palclient.licenses.options.reader import make_matcher
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.model.license_lines import PoolLicenseLine

NAMES = 20_000
CLIENTS = 2_000
INCLUDEALL_LINES = 30_000
FEATURES = 3_000


def _format_address(number, last_octet):
    return f"10.{number // 250}.{number % 250}.{last_octet}"


# Label: (a function that returns the target of the rule with a given number, the limit in µs).
CASES = {
    "users": (lambda number: f"USER u{number}@firm.example", "10"),
    "users and hosts": (lambda number: f"{('USER u', 'HOST pc')[number % 2]}{number}", "10"),
    "patterns": (lambda number: f"HOST pc{number}.*", "10"),
    "networks": (lambda number: f"HOST {_format_address(number, 0)}/{24 + number % 4}", "500"),
    "ranges": (lambda number: f"INTERNET {_format_address(number, 1)}-{9 + number % 200}", "500"),
}


def measure_matching(rounds):
    """Report the time of a match, and the memory of the rules with many features."""
    rows = []
    for name, (format_target, target) in CASES.items():
        text = "".join(f"INCLUDE F {format_target(number)}\n" for number in range(NAMES))
        options = read_options_file(text.encode())
        matcher = make_matcher(options, [rule.target for rule in options.rules])
        times_us = [_measure_match_us(matcher) for _ in range(rounds)]
        label = f"one match among {NAMES:,} {name}"
        value = round(statistics.median(times_us), 1)
        rows.append(ValueRow(label=label, value=value, unit="µs", target=target))
    label = f"{INCLUDEALL_LINES:,} INCLUDEALL lines, {FEATURES:,} features: peak memory"
    rows.append(ValueRow(label=label, value=round(_measure_peak_mb()), unit="MB", target="100"))
    return rows


def _measure_match_us(matcher):
    clients = [
        {"user": f"U{n}", "host": f"PC{n}.firm.example", "address": _format_address(n, 5)}
        for n in range(0, NAMES, NAMES // CLIENTS)
    ]
    gc.collect()
    started_at = time.process_time()
    matched = sum(bool(matcher.find(client)) for client in clients)
    elapsed_s = time.process_time() - started_at
    assert matched == len(clients)
    return 1e6 * elapsed_s / len(clients)


def _measure_peak_mb():
    """Return the most memory in use while reading the file and checking access to each feature."""
    text = "".join(f"INCLUDEALL USER u{number}\n" for number in range(INCLUDEALL_LINES)).encode()
    pools = {f"F{number}": [PoolLicenseLine(version="1", seats=1)] for number in range(FEATURES)}
    tracemalloc.start()
    try:
        rules = build_option_rules(read_options_file(text), pools)
        for feature in pools:
            assert rules.check_access(feature, {"user": "u7", "host": "pc"}) is None
            assert rules.check_access(feature, {"user": "eve", "host": "pc"}) is not None
        return tracemalloc.get_traced_memory()[1] / 1e6
    finally:
        tracemalloc.stop()
