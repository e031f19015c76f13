"""Programs with the real client, on computers that reach the real `Node`, all on a virtual clock.

Only threads, sockets and clocks are replaced. Files, their locks and signatures are real.
"""

import importlib
import pkgutil
from dataclasses import dataclass, replace
from functools import cache
from math import inf
from pathlib import Path
from types import SimpleNamespace

import palclient.client
from palclient import directories, values
from palclient.client import arguments, wall_clock
from palclient.client.connection import config_loader, route
from palclient.client.sessions import session
from palclient.client.sources.borrowed import files as borrowed_files
from palclient.core.flow import FailureKind, HttpResponse, RequestFailure
from palclient.core.lease_states import LeasePhase
from palclient.core.protocol import format_id
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.platforms import clock
from palclient.runtime import blocking_runner, file_io, process_exit, reentry, renewal_thread
from palclient.runtime.flow_driver import FlowDriver
from palserver.web.protocol import encode_outcome
from palserver.wire import codec
from tests.support.publisher_clock import freeze_issuing_clock
from tests.support.simulated.license_cache import cache_license_checks
from tests.support.simulated.server import SimulatedServer

SERVERNAME = "27000@127.0.0.1"
TTL_S = 60.0
LATENCY_S = 0.002
MAX_EVENTS = 20_000


class ProcessKilled(BaseException):
    """Ends the call of a program that is killed, without its flows learning of it."""


@dataclass(eq=False)
class SimulatedComputer:
    """A folder, and a network that is ``away``, ``deaf`` to answers or ``slow`` for a time."""

    name: str
    state_dir: Path
    network_fault: str = ""
    network_fault_until: float = 0.0


@dataclass(eq=False)
class SimulatedProcess:
    """A process."""

    computer: SimulatedComputer
    client: object = None
    lease: object = None
    is_killed: bool = False
    may_be_idle: bool = False


class SimulatedExchange:
    """A call, and how it ends at ``next_deadline``."""

    def __init__(self, call, now):
        self.pending, self.sent_at = call, now
        self.fail(call.response_deadline, FailureKind.TIMED_OUT, sent=True)

    def fail(self, at, outcome, *, sent):
        """Let the call end without an answer."""
        self.next_deadline = at
        self.end = RequestFailure(
            request_id=self.pending.id, now=at, kind=outcome, sent=sent, detail=""
        )

    def respond(self, at, reply):
        """Let the call end with a reply."""
        headers = {name.lower(): value.decode() for name, value in reply.headers}
        self.next_deadline = at
        self.end = HttpResponse(
            request_id=self.pending.id,
            now=at,
            sent_at=self.sent_at,
            status=reply.status,
            content_type=headers[b"content-type"],
            body=reply.body,
            signature=headers.get(b"palclient-signature", ""),
        )

    def advance(self, now):
        """See ``palclient.core.flow.Exchange``."""
        return values.replace(self.end, now=now) if now >= self.next_deadline else None

    def cancel(self):
        """Do nothing: a request that has left still arrives."""


class SimulatedTransport:
    """The transport of a program."""

    def __init__(self, simulation, *, has_tls):
        self._office, self._computer, self._has_tls = (
            simulation,
            simulation.current_process.computer,
            has_tls,
        )
        self.last_sent = 0
        self.drop_connections = self.after_fork = self.close = lambda: None

    def exchange(self, call, _wakeup):
        """Send a call."""
        simulation, computer = self._office, self._computer
        exchange = SimulatedExchange(call, simulation.now)
        trouble = computer.network_fault if simulation.now < computer.network_fault_until else ""
        if trouble == "away":
            exchange.fail(simulation.now + LATENCY_S, FailureKind.UNREACHABLE, sent=False)
            return exchange
        site = simulation.servers_by_host.get(call.endpoint.host)
        if site is None or site.is_down or site.has_tls != self._has_tls:
            is_off = site is None or site.is_down
            outcome = (
                FailureKind.REFUSED
                if is_off
                else FailureKind.NO_TLS
                if self._has_tls
                else FailureKind.RESET
            )
            exchange.fail(simulation.now + LATENCY_S, outcome, sent=False)
            return exchange
        self.last_sent += 1
        arrives_at = (
            computer.network_fault_until if trouble == "slow" else simulation.now + LATENCY_S
        )
        simulation.requests_in_flight.append((arrives_at, exchange, not trouble, site))
        return exchange


class SimulatedFlowScheduler:
    """Stands in for the ``Loop`` of a renewal thread."""

    def __init__(self, simulation, transport):
        self._office, self._transport, self._program = (
            simulation,
            transport,
            simulation.current_process,
        )
        self._tasks = []

    def submit(self, flow, on_done):
        """Start a flow soon."""
        task = self._office.add_task(self._program, flow, self._transport, on_done)
        self._tasks.append(task)
        return task.run

    def stop(self):
        """End all flows soon."""
        for task in self._tasks:
            task.is_stopped = True


class ClientSimulation:
    """The servers, the clock, and the flows of all programs.

    Attributes:
        hosts: The server that each host name leads to. ``site`` is the first server.
        running: The program on whose behalf code runs just now.
        interruption: When the present call of a program is to end, and with which exception.
        check: Called whenever the server or a program has done something.
    """

    def __init__(self, folder, patch, rng, sold):
        self.publisher_key, self.servers, self.servers_by_host = PublisherKey.generate(), [], {}
        self.server = site = self.add_server(folder, "127.0.0.1", sold)
        self.now, self._epoch_s = 1000.0, site.true_time_s - 1000.0
        self.requests_in_flight, self._tasks, self._frozen, self._leases = [], [], [], []
        self._locks = []
        self.current_process = self.next_interruption = None
        self.after_request = lambda: None
        self._replace_system(patch, rng)

    def add_server(self, folder, host, sold):
        """Return another server with a license of its own, which is not started yet."""
        site, server_key = SimulatedServer(folder, ttl_s=TTL_S), PublisherKey.generate()
        site.is_down = site.has_tls = False
        server_key.save(folder / "server.pem")
        site.settings = replace(site.settings, server_key=folder / "server.pem")
        servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key.public)]
        features = [Feature("F", **sold)]
        site.license.write_text(
            issue_license(
                self.publisher_key, vendor=site.vendor, servers=servers, features=features
            )
        )
        site.true_time_s = self.wall_s if self.servers else site.true_time_s
        self.servers.append(site)
        self.servers_by_host[host] = site
        return site

    def _replace_system(self, patch, rng):
        modules = _import_client_modules()
        cache_license_checks(patch)
        freeze_issuing_clock(patch)
        swaps = {
            clock.monotonic: lambda: self.now,
            wall_clock.read_clock: lambda: self.wall_s,
            blocking_runner.run: self.run_flow,
            directories.find_state_directory: lambda _: self.current_process.computer.state_dir,
            arguments.new_checkout_id: lambda: format_id(f"{rng.getrandbits(128):032x}"),
            route.random_fraction: rng.random,
            # Simulated threads share one stack, so their calls would look reentrant.
            reentry.is_reentrant: lambda: False,
        }
        by_id = {id(real): virtual for real, virtual in swaps.items()}
        for module in (*modules, directories, file_io, renewal_thread):
            for name, value in tuple(vars(module).items()):
                if id(value) in by_id:
                    patch(module, name, by_id[id(value)])
        try_lock = borrowed_files.try_lock

        def lock(file, **how):
            self._locks.append((self.current_process, file))
            return try_lock(file, **how)

        def fail(error):
            raise AssertionError("a flow of the renewal thread failed") from error

        patch(borrowed_files, "try_lock", lock)
        patch(borrowed_files, "wait_for_shared_lock", lambda file, _: lock(file, shared=True))
        self._replace_transport(patch)
        for module in (config_loader, file_io):
            patch(module, "start_thread", lambda read, _: read())
        patch(file_io, "submit_job", _submit_to_new_thread)
        patch(process_exit, "register", lambda _: None)
        patch(session.ClusterSession, "close_later", lambda _: False)
        patch(
            renewal_thread,
            "FlowScheduler",
            lambda transport, **_: SimulatedFlowScheduler(self, transport),
        )
        patch(renewal_thread, "start_thread", lambda *_: None)
        patch(renewal_thread, "_log_restart", fail)
        patch(renewal_thread.RenewalThread, "join", lambda *_: None)

    def _replace_transport(self, patch):
        patch(
            route,
            "_make_transport",
            lambda trust, _: SimulatedTransport(self, has_tls=trust is not None),
        )

    def __enter__(self):
        self.server.start()
        return self

    def __exit__(self, *_):
        for task in (*self._tasks, *self._frozen):
            self.current_process = task.program
            task.run.close()
        for lease in self._leases:
            lease._record.phase = LeasePhase.RETURNED
        for _, file in self._locks:
            file.close()
        for site in reversed(self.servers):
            site.__exit__()

    @property
    def wall_s(self):
        """The seconds since 1970."""
        return self._epoch_s + self.now

    def kill(self, program):
        """End a program at once."""
        program.is_killed = True
        self._frozen += [task for task in self._tasks if task.program is program]
        self._tasks = [task for task in self._tasks if task.program is not program]
        for owner, file in self._locks:
            if owner is program:
                file.close()

    def track_lease(self, lease):
        """Note a lease, so that it does not warn when it is dropped after the test."""
        self._leases.append(lease)
        return lease

    def add_task(self, program, flow, transport, on_done):
        """Start a flow soon."""
        run = FlowDriver(flow, transport, SimpleNamespace(notify=lambda: None))
        task = SimpleNamespace(
            program=program, run=run, on_done=on_done, has_begun=False, is_stopped=False
        )
        self._tasks.append(task)
        return task

    def advance(self, seconds):
        """Let the programs run."""
        until = self.now + seconds
        self._run_while(lambda: self.now < until, until)

    def suspend_clients(self, seconds):
        """Let time pass while all computers sleep."""
        self.advance(max((at for at, *_ in self.requests_in_flight), default=self.now) - self.now)
        self.now += seconds
        self.sync_server_clocks()

    def sync_server_clocks(self):
        """Bring the servers to the present time."""
        for site in self.servers:
            site.advance(self.wall_s - site.true_time_s)

    def run_flow(self, flow, transport, *_):
        """Stand in for ``blocking_runner.run``: the other programs run while the call blocks."""
        program, ends = self.current_process, []
        at, error = self.next_interruption or (inf, None)
        self.next_interruption = None
        task = self.add_task(program, flow, transport, lambda *end: ends.append(end))
        self._advance(task)
        self._run_while(lambda: not ends and self.now < at, at)
        if not ends and error is ProcessKilled:
            self.kill(program)
            raise ProcessKilled
        if not ends:
            self._advance(task, error())
            self._run_while(lambda: not ends, inf)
        [(result, failure)] = ends
        if failure is not None:
            raise failure
        return result

    def _run_while(self, condition, until):
        caller = self.current_process
        for _ in range(MAX_EVENTS):
            if not condition():
                self.current_process = caller
                return
            task = min(self._tasks, key=_get_due, default=None)
            request = min(self.requests_in_flight, key=lambda each: each[0], default=(inf,))
            task_at = inf if task is None else _get_due(task)
            self.now = max(self.now, min(task_at, request[0], until))
            if request[0] <= self.now:
                self.requests_in_flight.remove(request)
                self._serve(*request[1:])
                self.after_request()
            elif task_at <= self.now:
                self._advance(task)
        raise AssertionError("the flows do not come to rest")

    def _advance(self, task, error=None):
        self.current_process = task.program
        try:
            if task.is_stopped:
                self._tasks.remove(task)
                task.run.close()
            elif not task.has_begun:
                task.has_begun = True
                task.run.start()
            elif error is not None:
                task.run.throw(error)
            else:
                task.run.advance(self.now)
        except StopIteration as end:
            self._tasks.remove(task)
            task.on_done(end.value, None)
        except (palclient.PalError, KeyboardInterrupt) as failure:
            self._tasks.remove(task)
            task.on_done(None, failure)

    def _serve(self, exchange, is_heard, site):
        self.sync_server_clocks()
        asked, node = exchange.pending.request, site.node
        headers = [(name.lower().encode(), value.encode()) for name, value in asked.headers]
        call = codec.decode_request(
            method=asked.method, path=asked.target, headers=headers, body=asked.body
        )

        async def answer():
            reply = encode_outcome(
                node, node.reject_if_unauthorized(call, headers) or await node.handle_call(call)
            )
            return node.guard.signer.sign((asked.method, asked.target, asked.body), headers, reply)

        reply = site.run(answer())
        if is_heard:
            exchange.respond(self.now + LATENCY_S, reply)


@cache
def _import_client_modules():
    """Import them all: one that is imported later would keep the replacements after the test."""
    found = pkgutil.walk_packages(palclient.client.__path__, "palclient.client.")
    return [importlib.import_module(each.name) for each in found]


def _get_due(task):
    return task.run.next_deadline if task.has_begun and not task.is_stopped else 0.0


def _submit_to_new_thread(job, name):
    """A simulated thread cannot wait for another job."""
    file_io.start_thread(lambda: (job.function(), job.on_done()), name)
