"""Three ``palserver`` processes on the loopback interface."""

import sys
import time
import uuid
from http.client import HTTPException
from pathlib import Path

from palserver.model.roles import ROLES
from palserver.triad.election.slow_mode import RECHECK_INTERVAL_S, SLOW_MODE_WARNING
from tests.support.etcd.cluster import HOST, RestartableProcess, free_port
from tests.support.processes.children import PythonProcess, wait_until
from tests.support.processes.servers import ProtocolClient, new_checkout_id, run_palserver
from tests.support.releases import SourceTree
from tests.system.chaos.client_process import StuckError

TRIAD_TIMEOUT_S = 90.0
SLOW_MODE_TIMEOUT_S = 2.5 * RECHECK_INTERVAL_S
"""Lets a server in slow mode time its writes twice."""


class TriadServer(RestartableProcess, ProtocolClient):
    """A ``palserver`` process with its own directory and license, and a client for its port."""

    def __init__(self, directory, role, flags, program):
        ProtocolClient.__init__(self, free_port())
        self.role = role
        self.license_file = directory / "license.dat"
        self.state_dir = directory / "state"
        run = ["run", "--license", self.license_file, "--state-dir", self.state_dir, "--node", role]
        RestartableProcess.__init__(self, [sys.executable, *program, *run, *flags], directory)

    def run_command(self, *arguments):
        """Run a ``palserver`` command on this server's state directory."""
        return run_palserver(*arguments, "--state-dir", self.state_dir)

    def try_status(self):
        """Return the server's status, or ``{}`` if it is not listening. Fail if it has exited."""
        try:
            return self.status()
        except (OSError, HTTPException):
            assert self.is_running, self.output
            return {}

    def assert_selected_version(self):
        """Fail if a server of a mixed triad runs other code than its PYTHONPATH selects."""
        if directory := self.environment.get("PYTHONPATH"):
            version = SourceTree(Path(directory)).version
            assert self.status()["software"] == f"palserver/{version}"

    def warnings(self):
        """Return the warnings in the server's status, joined into one string.

        The one about slow mode is omitted, because a busy machine can cause it in any test.
        """
        return " ".join(text for text in self._warning_texts() if SLOW_MODE_WARNING not in text)

    def is_in_slow_mode(self):
        """Whether the server's status reports slow mode."""
        return any(SLOW_MODE_WARNING in text for text in self._warning_texts())

    def _warning_texts(self):
        return [warning["text"] for warning in self.try_status().get("warnings", ())]


class PalserverTriad:
    """Three real servers on an external etcd cluster, with five seats of F. Call `start` first.

    Each triad has a unique vendor name, and therefore its own key prefix in etcd.
    """

    def __init__(self, directory, etcd, *flags, program=("-m", "palserver")):
        self.etcd = etcd
        self.vendor = f"v{uuid.uuid4().hex[:9]}"
        self._directory = directory
        self._flags = flags
        self._program = program
        self._all_servers = []
        self.nodes = [self.new_server(role) for role in ROLES]
        self.write_license()

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.close()
        for node in self._all_servers:
            assert node.process is None or "Traceback" not in node.output, node.output

    def close(self):
        """Kill the servers."""
        for node in self._all_servers:
            node.kill()

    @property
    def primary(self):
        """The server on the license's first SERVER line."""
        return self.nodes[0]

    @property
    def servername(self):
        """The SERVERNAME setting that lists all three servers."""
        return ",".join(node.servername for node in self.nodes)

    def new_server(self, role):
        """Create a server that is not in the license yet.

        The etcd URLs are rotated by role, so that each server tries a different member first.
        """
        urls = self.etcd.urls
        first = ROLES.index(role)
        if relays := self.etcd.relays:
            ports = [relays.add(port, f"etcd{n}", role) for n, port in enumerate(self.etcd.ports)]
            urls = [f"http://{HOST}:{port}" for port in ports]
        flags = ["--etcd", ",".join(urls[first:] + urls[:first]), *self._flags]
        directory = self._directory / f"machine{len(self._all_servers)}"
        self._all_servers.append(TriadServer(directory, role, flags, self._program))
        return self._all_servers[-1]

    def write_license(self, server_options="", *, to=None, **features):
        """Write the license to the nodes in ``to``, by default all.

        ``server_options`` is appended to the first SERVER line. Each keyword adds a FEATURE line
        with the given expiry date, seat count and options.
        """
        lines = [f"SERVER {HOST} ANY {node.port}" for node in self.nodes]
        lines[0] += f" {server_options}"
        lines.append(f"VENDOR {self.vendor}")
        for name, terms in (features or {"F": "permanent 5 BORROW=720"}).items():
            lines.append(f"FEATURE {name} {self.vendor} 1.0 {terms} SIGN=0123ABCD")
        for node in to or self.nodes:
            node.license_file.write_text("\n".join([*lines, ""]), "ascii")

    def start(self, *nodes):
        """Start or restart servers, by default all; return the master."""
        for node in nodes or self.nodes:
            node.restart()
        master = self.wait_for_normal_failover()
        for node in nodes or self.nodes:
            node.assert_selected_version()
        return master

    def send_to_master(self, send_request):
        """Call ``send_request(master)`` and return its response, retrying during elections."""
        responses = []

        def has_final_response():
            responses[:] = [send_request(self.wait_for_master())]
            # Retry if the server is no longer the master, is overloaded or has no quorum.
            return responses[0].status not in {421, 429, 503}

        wait_until(has_final_response, "a master responds", TRIAD_TIMEOUT_S)
        return responses[0]

    def checkout(self, checkout_id=None, **fields):
        """Request a seat from the current master. Retries use the same checkout ID."""
        checkout_id = checkout_id or new_checkout_id()
        return self.send_to_master(lambda master: master.checkout(checkout_id, **fields))

    def checkin(self, checkout_id):
        """Check in a seat at the current master."""
        return self.send_to_master(lambda master: master.checkin(checkout_id))

    def pool(self, feature="F"):
        """Return the usage of a feature."""
        return next(pool for pool in self.usage()["features"] if pool["feature"] == feature)

    def usage(self):
        """Return the master's usage report."""
        return self.send_to_master(lambda master: master.request("GET", "/v1/usage")).body

    def renews(self, checkout_id):
        """Whether the master renews this lease."""
        body = {"ids": [checkout_id]}
        response = self.send_to_master(lambda master: master.request("POST", "/v1/renewals", body))
        return "ttl_s" in response.body["results"][checkout_id]

    def wait_for_master(self, timeout=TRIAD_TIMEOUT_S):
        """Wait until a server is the master, and return it."""
        return self._wait_for_states(lambda states: "master" in states, timeout)

    def wait_until_serving(self, timeout=TRIAD_TIMEOUT_S):
        """Wait until all running servers but the master are standbys, and return the master."""
        return self._wait_for_states(
            lambda states: sorted(states) == ["master", *["standby"] * (len(states) - 1)], timeout
        )

    def wait_for_normal_failover(self):
        """Wait until the triad serves outside slow mode, and return the master.

        A busy machine can put a starting server into slow mode, where a failover outlasts a
        client's default timeout.
        """
        deadline = time.monotonic() + SLOW_MODE_TIMEOUT_S
        while True:
            master = self.wait_until_serving()
            if not any(node.is_in_slow_mode() for node in self._responsive_nodes()):
                return master
            if time.monotonic() > deadline:
                raise StuckError("slow mode does not end; this machine is too busy")
            time.sleep(1)

    def _responsive_nodes(self):
        return [node for node in self.nodes if node.is_running and not node.is_frozen]

    def _wait_for_states(self, is_ready, timeout):
        """Poll the running servers until ``is_ready(states)`` is true, and return the master."""
        deadline = time.monotonic() + timeout
        while True:
            nodes = self._responsive_nodes()
            states = [node.try_status().get("state", "") for node in nodes]
            if is_ready(states):
                return nodes[states.index("master")]
            if time.monotonic() > deadline:
                raise StuckError(
                    f"no master: {states}\n" + "\n".join(n.output[-1500:] for n in nodes)
                )
            time.sleep(0.1)


def assert_grants_preserved(triad, *grants):
    """Assert that the current master knows these grants, which an earlier master issued.

    Repeating each checkout must return the original sequence number instead of a new seat.
    """
    for grant in grants:
        borrow_fields = {"for_s": 3600} if "borrowed_until" in grant else {}
        repeated = triad.checkout(grant["id"], count=grant["count"], **borrow_fields).body
        assert repeated["seq"] == grant["seq"]
        assert repeated["cluster"] == grant["cluster"]
        assert repeated["term"] > grant["term"]


def assert_doctor_reports(triad, text, node=None):
    """Wait until ``node``, or else the primary, and ``palclient doctor`` report ``text``."""
    wait_until(lambda: text in (node or triad.primary).warnings(), text)

    def doctor_reports_text():
        # Doctor must not take a seat. If the master fails before it is returned, the seat stays in
        # use until its TTL ends, and the caller's seat counts are off by one.
        flags = "--feature=UNLICENSED", "--timeout=15", "--servers", triad.servername
        with PythonProcess("palclient", "doctor", *flags, module=True) as doctor:
            doctor.wait_for_exit()
        return text in " ".join(" ".join(doctor.stdout_lines).split())

    wait_until(doctor_reports_text, f"doctor says that {text}", TRIAD_TIMEOUT_S)
