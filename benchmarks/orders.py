"""Measure how the CPU time of ``license new --like`` depends on the dates of earlier orders."""

import gc
import io
import statistics
import tempfile
import time
from contextlib import redirect_stderr, redirect_stdout
from datetime import date, timedelta
from pathlib import Path

from benchmarks.pairs import ValueRow
from palclient import cli
from palclient.issuing import Feature, PublisherKey, Server, issue_license

ORDERS = 500
LAST_DAY = date(2090, 12, 31)
# The number of different expiry dates, and the target for its ratio to a single date.
TARGETS = {50: "2", ORDERS: "2"}
# Label: whether the orders after the first add seats.
KINDS = {"added seats": True, "overlapping orders": False}


def measure_dates(rounds):
    """Report how much more CPU time an order needs if the earlier ones expire on different days."""
    rows = []
    with tempfile.TemporaryDirectory() as root:
        key = PublisherKey.generate()
        key.save(Path(root, "key.pem"))
        for kind, add in KINDS.items():
            baseline = _write_orders(Path(root, kind), key, date_count=1, add=add)
            for date_count, target in TARGETS.items():
                directory = _write_orders(Path(root, f"{kind} {date_count}"), key, date_count, add)
                ratio = statistics.median(
                    _measure_cpu_s(directory) / _measure_cpu_s(baseline)
                    for _ in range(min(rounds, 5))
                )
                label = f"{ORDERS} files of {kind}: {date_count} expiry dates / one"
                rows.append(ValueRow(label=label, value=round(ratio, 2), unit="x", target=target))
    return rows


def _write_orders(directory, key, date_count, add):
    directory.mkdir()
    servers = [Server(name="127.0.0.1", hostid="0a0027000001")]
    for number in range(ORDERS):
        feature = Feature(
            "CAD", seats=1 + number, expires=LAST_DAY - timedelta(number % date_count)
        )
        text = issue_license(
            key, vendor="acme", servers=servers, features=[feature], add=add and number > 0
        )
        (directory / f"{number}.lic").write_text(text, "utf-8")
    return directory


def _measure_cpu_s(directory):
    path = directory / "new.lic"
    command = ["license", "new", str(path), "--like", str(directory)]
    command += ["--key", str(directory.parent / "key.pem")]
    command += ["--add", "--feature", "CAD=1", "--expires", str(LAST_DAY)]
    gc.collect()
    started_at = time.process_time()
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
        assert cli.main(command) == 0
    cpu_s = time.process_time() - started_at
    path.unlink()
    return cpu_s
