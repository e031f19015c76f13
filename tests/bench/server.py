"""palserver beside the fake triad with ``fsync=True``, and with few and many held seats."""

import shutil
import statistics
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from itertools import count, islice, repeat
from pathlib import Path

from fakeserver import FakeTriad
from palclient import Client
from tests.bench import load
from tests.bench.pairs import Figure, Row, in_turn
from tests.bench.scale import _fill
from tests.servers import PalServer

CLIENTS = 64
PAIRS = 25
FEW, MANY = 10, 100_000
TTL_S = 3_600
LOAD_S = 1.0
REST_S = 0.5
"""Virtual disks allow so many writes a second, and then delay each one."""

_numbers = count()


def durable(rounds):
    """Measure a checkout and its return, for one client and for many."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        server = _start(stack, Path(folder, "server"))
        triad = FakeTriad(
            features={"X": CLIENTS * (rounds + 1)},
            heartbeat_s=0.5,
            ttl_s=TTL_S,
            fsync=True,
            state_dir=Path(folder, "triad"),
        )
        master = stack.enter_context(triad).wait_until_serving(30)
        clients = [stack.enter_context(Client(each.servername)) for each in (server, triad)]
        return [
            in_turn(
                rounds,
                *(partial(_pair_s, client) for client in clients),
                what="palserver, durable checkout and return : fake triad",
                goal="<= 1.0",
            ),
            in_turn(
                rounds,
                *(partial(_loaded_s, each.port) for each in (server, master)),
                what=f"the same by {CLIENTS} clients at once, time for each",
                goal="<= 1.0",
            ),
        ]


def held_seats(rounds):
    """Measure what many held seats cost, each of another user. Memory and writes need Linux."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        few, many = (_start(stack, Path(folder, name)) for name in ("few", "many"))
        _fill(few, FEW)
        _fill(many, MANY)
        rows = [
            in_turn(
                rounds,
                *(partial(_raw_pair_s, each.port) for each in (many, few)),
                what=f"palserver, checkout and return, {MANY:,} held : {FEW}",
                goal="<= 1.2",
            ),
            _memory(many, few, "peak memory for each held seat"),
        ]
        renewal = load.renewal_request([many.take(feature="X").body["id"]])
        many.command("report")
        before = _number(many, "io", "write_bytes")
        list(load.answers(many.port, [repeat(renewal, 10_000)]))
        written = _number(many, "io", "write_bytes") - before
        rows.append(Figure(what="written for 10,000 renewals", ours=written, unit="B", goal="0"))
        for held, server in ((FEW, few), (MANY, many)):
            server.kill()
            began = time.perf_counter()
            server.start("--ttl", TTL_S, is_quiet=True)
            what = f"start after a kill, {held:,} held seats"
            rows.append(Row(what=what, ours_s=time.perf_counter() - began))
        many.command("report")
        return [*rows, _memory(many, few, "peak memory for each, after that start")]


def _start(stack, folder):
    server = stack.enter_context(PalServer(folder))
    server.write_license(X=f"permanent {2 * MANY}")
    # Linux shares the processors by session, and each node of the fake triad has its own.
    through = ["setsid"] if shutil.which("setsid") else []
    return server.start("--ttl", TTL_S, is_quiet=True, through=through)


def _pair_s(client):
    return _median_s(lambda: client.checkout("X").checkin())


def _raw_pair_s(port):
    answers = load.answers(port, [islice(load.checkouts(next(_numbers), returns=True), 2 * PAIRS)])
    return _median_s(lambda: (next(answers), next(answers)))


def _median_s(pair):
    time.sleep(REST_S)
    taken_s = []
    for _ in range(PAIRS):
        began = time.perf_counter()
        pair()
        taken_s.append(time.perf_counter() - began)
    return statistics.median(taken_s)


def _loaded_s(port):
    time.sleep(REST_S)
    clients = [load.checkouts(next(_numbers), returns=True) for _ in range(CLIENTS)]
    return 2 / load.answers_a_second(port, clients, LOAD_S)


def _memory(many, few, what):
    grown = _number(many, "status", "VmHWM") - _number(few, "status", "VmHWM")
    return Figure(what=what, ours=round(grown * 1024 / MANY, 0), unit="B", goal="<= 1536")


def _number(server, file, name):
    path = Path(f"/proc/{server.process.pid}/{file}")
    if not path.exists():
        return float("nan")
    return int(path.read_text().partition(f"\n{name}:")[2].split()[0])
