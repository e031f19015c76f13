"""A campus loses its server: count the leases that end before their desktops are back. Linux only.

The model has a share of 50,000 desktops, and gives each server that share of a core, so that the
load generator has CPU time to spare. All responses are signed. Each simulated desktop has its own
connection, and follows palclient's timing. It also has its own address, unless it is in an office
behind NAT. Real clients of this version and of earlier releases run among them, and share one
address. Each episode takes 10 to 15 minutes.

``python -m benchmarks.outage restart ecdsa`` runs one episode.
"""

import argparse
import asyncio
import json
import random
import re
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from math import inf
from pathlib import Path
from statistics import median
from unittest.mock import patch

import trustme

from benchmarks import load, sites
from benchmarks.pairs import ROOT, Figure
from benchmarks.sites import KEY_EXCHANGE, OWN_SESSION, Site
from palclient.core.lease_timing import attempt_timeout_s, renewal_due_at, valid_until
from palclient.core.protocol import MAX_LONG_POLL_S
from palclient.core.retry import RetryPolicy
from palserver.web.listener import raise_descriptor_limit
from palserver.web.reconnect_estimate import _handshake_cpu_s
from tests.support.etcd import cluster as members
from tests.support.etcd.cluster import EtcdCluster
from tests.support.etcd.triad import PalserverTriad
from tests.support.processes.servers import HOST, ServerProcess
from tests.support.releases import CURRENT_SOURCE, release_source

CAMPUS = 50_000
SHARE = 0.1
"""With much less, a server's fixed costs use up its share before all desktops have a seat."""

KEY_TYPES = {"rsa": trustme.KeyType.RSA, "ecdsa": trustme.KeyType.ECDSA}
REAL_CLIENTS = 20
RELEASES = ("3c9e8fe3", "4e4238f4")

OFFICES = 10
OFFICE_PERCENT = 80
"""With ``--offices``, this percentage of the desktops shares one address per office."""

ARRIVAL_S = 400.0
"""The desktops take their seats evenly over this time, or more slowly if the server is busy."""

REAL_PAUSE_S = 4.0
"""Real clients arrive early, before the desktops can saturate the server."""

MAX_ARRIVING = 8
"""Checkouts in progress. Without a limit, they could overload the server before the outage."""

SETTLING_S = 200.0
"""The longest wait until all leases have been renewed with the same ttl."""

DOWN_S = 5.0
"""From the end of a single server to its next start."""

RETURN_LIMIT_S = 900.0

RECONNECTING = 100
"""The desktops whose new connections are timed in each round of `reconnections`."""

# Checking the certificate would cost the load generator more than the server's whole handshake.
CLIENT_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
CLIENT_TLS.check_hostname = False
CLIENT_TLS.verify_mode = ssl.CERT_NONE
CLIENT_TLS.set_ecdh_curve(KEY_EXCHANGE)


def outages(_rounds):
    """Run each episode once with each kind of certificate, and a restart with offices."""
    yield from episode("restart", KEY_TYPES["rsa"], has_offices=True)
    for key_type in KEY_TYPES.values():
        for name in EPISODES:
            yield from episode(name, key_type)


def reconnections(rounds):
    """Measure the server's CPU time for a client that reconnects and renews its lease.

    The adaptive TTL is based on the handshake alone, which is therefore reported too.
    """
    for key_type in KEY_TYPES.values():
        server_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server_tls.set_ecdh_curve(KEY_EXCHANGE)
        trustme.CA(key_type=key_type).issue_cert(HOST, key_type=key_type).configure_cert(server_tls)
        handshake_s = median(_handshake_cpu_s(CLIENT_TLS, server_tls) for _ in range(RECONNECTING))
        with sites.one_server(has_tls=True, key_type=key_type) as running:
            ids = running.fill(RECONNECTING)
            cost_s = median(_reconnect_s(running, ids) for _ in range(rounds))
        what = f"CPU for a reconnect and renewal, {key_type.name}, {KEY_EXCHANGE}"
        yield Figure(what=what, ours=round(cost_s * 1000, 2), unit="ms")
        yield Figure(what="  the handshake alone", ours=round(handshake_s * 1000, 2), unit="ms")


def _reconnect_s(running, ids):
    site = running.site
    renewals = [iter([load.renewal_request([lease_id], site.fields)]) for lease_id in ids]
    before_s = running.cpu_s()
    for _ in load.answers(running.master.port, renewals, site.trust):
        pass
    return (running.cpu_s() - before_s) / len(ids)


def episode(name, key_type, *, campus=CAMPUS, share=SHARE, flags=(), has_offices=False):
    """Return the figures of an episode. ``flags`` are passed to the servers."""
    raise_descriptor_limit()
    size = round(campus * share)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        site = Site(Path(folder), has_tls=True, key_type=key_type)
        ports, fail = EPISODES[name](stack, Path(folder), site, flags, share)
        sources = {"today": CURRENT_SOURCE} | {each: release_source(each) for each in RELEASES}
        real = {key: _start_real(stack, each, site, ports) for key, each in sources.items()}
        addresses = [_choose_address(number, has_offices) for number in range(size)]
        desktops = [
            Desktop(number, address, ports[:2], site.fields)
            for number, address in enumerate(addresses)
        ]
        ttl_s = asyncio.run(_play(desktops, real.values(), fail))
        lost = {key: int(process.stdout.readline()) for key, process in real.items()}
    left_s = min(each.least_left_s for each in desktops)
    what = f"{name}, {key_type.name}, {KEY_EXCHANGE}, {size:,} desktops on {share:g} cores: ttl"
    goal = "" if flags else "0"
    return [
        Figure(what=what, ours=ttl_s, unit="s"),
        Figure(what="  client addresses", ours=len(set(addresses))),
        Figure(what="  leases lost", ours=sum(each.is_lost for each in desktops), goal=goal),
        Figure(what="  least time left of a lease", ours=round(left_s), unit="s"),
        *(
            Figure(what=f"  lost of {REAL_CLIENTS} real clients, {key}", ours=number, goal=goal)
            for key, number in lost.items()
        ),
    ]


def _choose_address(number, has_offices):
    if has_offices and number % 100 < OFFICE_PERCENT:
        return f"127.2.0.{number % OFFICES + 1}"
    return f"127.1.{number // 250}.{number % 250 + 1}"


async def _play(desktops, real, fail):
    """Let the desktops arrive, lose their server and come back. Return their shortest ttl."""
    pause_s = ARRIVAL_S / len(desktops)
    arriving = asyncio.Semaphore(MAX_ARRIVING)
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(desktop.run(number * pause_s, arriving))
            for number, desktop in enumerate(desktops)
        ]
        await _until(lambda: all(each.ttl_s for each in desktops), 3 * ARRIVAL_S)
        for process in real:
            assert await asyncio.to_thread(process.stdout.readline) == "ready\n"
        with suppress(TimeoutError):
            await _until(lambda: len({each.ttl_s for each in desktops}) == 1, SETTLING_S)
        ttl_s = min(each.ttl_s for each in desktops)
        await asyncio.to_thread(fail, lambda: [print(file=e.stdin, flush=True) for e in real])
        for each in desktops:
            each.is_back, each.least_left_s = False, inf
        await _until(lambda: all(e.is_back or e.is_lost for e in desktops), RETURN_LIMIT_S)
        for task in tasks:
            task.cancel()
    return ttl_s


async def _until(condition, limit_s):
    async with asyncio.timeout(limit_s):
        while not condition():  # noqa: ASYNC110 - of thousands of desktops
            await asyncio.sleep(1)


class Desktop:
    """Holds one seat, and never claims it again. It asks the next port when one fails."""

    def __init__(self, number, address, ports, fields):
        self._address = address
        self._number, self._ports, self._fields = number, list(ports), fields
        self._id = load.lease_id_of(1, number)
        self._reader = self._writer = None
        self.ttl_s, self.least_left_s = None, inf
        self.is_back = self.is_lost = False

    async def run(self, after_s, arriving):
        """Take the seat, and renew it until it is lost."""
        await asyncio.sleep(after_s)
        body = load.BODY.replace(b"ann", b"user%d" % self._number)
        checkout = load.with_fields(load.checkout_request(self._id, body), self._fields)
        renewal = load.renewal_request([self._id], self._fields)
        try:
            async with arriving:
                sent_at, grant = await self._ask_master(checkout)
            while "ttl_s" in grant:
                self.ttl_s, self.is_back = grant["ttl_s"], True
                ends_at = valid_until(sent_at, self.ttl_s, 0.0)
                due_at = renewal_due_at(sent_at, self.ttl_s, random.random())
                await asyncio.sleep(due_at - time.monotonic())
                try:
                    async with asyncio.timeout(ends_at - time.monotonic()):
                        sent_at, reply = await self._ask_master(renewal)
                    grant = reply["results"][self._id]
                except TimeoutError:
                    grant = {}
                self.least_left_s = min(self.least_left_s, ends_at - time.monotonic())
            self.is_lost = True
        finally:
            self._hang_up()

    async def _ask_master(self, request):
        """Like palclient, let a server that has answered, but is not master, hold the request."""
        may_park = False
        while True:
            asked, limit_s = request, attempt_timeout_s(self.ttl_s, failures=2)
            if may_park:
                asked = load.with_fields(request, b"prefer: wait=%d\r\n" % MAX_LONG_POLL_S)
                limit_s = MAX_LONG_POLL_S + 1
            may_park = False
            try:
                async with asyncio.timeout(limit_s):
                    sent_at, head, body = await self._ask(asked)
                may_park = True
                if head.startswith(b"HTTP/1.1 20"):
                    assert b"palclient-signature" in head
                    return sent_at, json.loads(body)
                if head.startswith(b"HTTP/1.1 421"):  # another server is master
                    self._switch_server()
            except ConnectionRefusedError:
                self._switch_server()
            except (OSError, EOFError):
                self._hang_up()
            await asyncio.sleep(RetryPolicy().delay_s(1, random.random))

    async def _ask(self, request):
        if self._reader is None or self._reader.at_eof():
            self._hang_up()
            self._reader, self._writer = await asyncio.open_connection(
                HOST, self._ports[0], ssl=CLIENT_TLS, local_addr=(self._address, 0)
            )
        sent_at = time.monotonic()
        self._writer.write(request)
        head = await self._reader.readuntil(b"\r\n\r\n")
        length = int(re.search(rb"content-length: (\d+)", head)[1])
        return sent_at, head, await self._reader.readexactly(length)

    def _switch_server(self):
        self._hang_up()
        self._ports.append(self._ports.pop(0))

    def _hang_up(self):
        if self._writer:
            self._writer.transport.abort()
        self._reader = self._writer = None


# Each of these two returns the ports, and a function that kills the master and calls `on_killed`.


def _one_server(stack, folder, site, flags, share):
    server = stack.enter_context(ServerProcess(folder))
    site.write_license([server], server.vendor)

    def start():
        # A quiet start waits for a health check, and would serve desktops unthrottled until then.
        site.start(server, *flags, discard_log=False)
        _throttle(stack, server.process.pid, share)

    def restart(on_killed):
        server.kill()
        on_killed()
        time.sleep(DOWN_S)
        start()

    start()
    return [server.port], restart


def _triad(stack, folder, site, flags, share):
    stack.enter_context(
        patch.object(members, "DIE_WITH_PARENT", OWN_SESSION + members.DIE_WITH_PARENT)
    )
    etcd = stack.enter_context(EtcdCluster(folder))
    triad = stack.enter_context(PalserverTriad(folder, etcd, *site.flags, *flags))
    site.write_license(triad.nodes, triad.vendor)
    for node in triad.nodes:
        node.environment = site.environment
    master = triad.start()
    for node in triad.nodes:
        _throttle(stack, node.pid, share)

    def kill(on_killed):
        triad.wait_for_master().kill()
        on_killed()

    return [each.port for each in sorted(triad.nodes, key=lambda each: each is not master)], kill


def _throttle(stack, pid, share):
    command = [*OWN_SESSION, sys.executable, "-m", "benchmarks.throttle", str(pid), str(share)]
    _own(stack, subprocess.Popen(command, cwd=ROOT))


def _start_real(stack, source, site, ports):
    servername = ",".join(f"{port}@{HOST}" for port in ports)
    command = [sys.executable, Path(__file__).with_name("real_desktops.py"), servername]
    command += [site.ca_file, site.publisher.public.hex(), REAL_CLIENTS, REAL_PAUSE_S]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    environment = source.env(**site.environment)
    return _own(stack, subprocess.Popen(list(map(str, command)), env=environment, **pipes))


def _own(stack, process):
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


EPISODES = {"restart": _one_server, "failover": _triad}


def main():
    """Run one episode, and print its figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.outage")
    parser.add_argument("episode", choices=EPISODES)
    parser.add_argument("certificate", choices=KEY_TYPES)
    parser.add_argument("--desktops", type=int, default=CAMPUS, help="at full scale")
    parser.add_argument("--share", type=float, default=SHARE, help="of the desktops and of a core")
    parser.add_argument("--ttl", help="of the servers (default: adaptive)")
    parser.add_argument(
        "--offices", action="store_true", help=f"put most desktops behind {OFFICES} addresses"
    )
    options = parser.parse_args()
    figures = episode(
        options.episode,
        KEY_TYPES[options.certificate],
        campus=options.desktops,
        share=options.share,
        flags=["--ttl", options.ttl] if options.ttl else [],
        has_offices=options.offices,
    )
    for figure in figures:
        print(figure.line())


if __name__ == "__main__":
    main()
