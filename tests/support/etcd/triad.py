"""Three ``palserver`` processes on the loopback interface."""

import sys
import time
import uuid
from http.client import HTTPException

from palserver.model.roles import ROLES
from tests.support.etcd.cluster import HOST, Program, free_port
from tests.support.processes.children import Child, wait_until
from tests.support.processes.servers import Wire, new_id, palserver
from tests.system.chaos.client_process import StuckError

LIMIT_S = 90.0


class Server(Program, Wire):
    """One machine, with its own copy of the license."""

    def __init__(self, folder, role, flags, program):
        Wire.__init__(self, free_port())
        self.role, self.license, self.state = role, folder / "license.dat", folder / "state"
        run = ["run", "--license", self.license, "--state-dir", self.state, "--node", role]
        Program.__init__(self, [sys.executable, *program, *run, *flags], folder)

    def administer(self, *arguments):
        """Run an administrator's command on this machine."""
        return palserver(*arguments, "--state-dir", self.state)

    def seen(self):
        """Return the status; nothing while it does not listen."""
        try:
            return self.status()
        except (OSError, HTTPException):
            assert self.is_running, self.said
            return {}

    def warnings(self):
        """Return the warnings of the status as one text."""
        return " ".join(each["text"] for each in self.seen().get("warnings", ()))


class Triad:
    """Not started yet. It has a vendor, and so keys in etcd, of its own."""

    def __init__(self, folder, etcd, *flags, program=("-m", "palserver")):
        self.etcd, self.vendor = etcd, f"v{uuid.uuid4().hex[:9]}"
        self._folder, self._flags, self._program = folder, flags, program
        self._made = []
        self.nodes = [self.new_server(role) for role in ROLES]
        self.write_license()

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.close()
        for node in self._made:
            assert node.process is None or "Traceback" not in node.said, node.said

    def close(self):
        """Kill the servers."""
        for node in self._made:
            node.kill()

    @property
    def primary(self):
        """The server of the first line."""
        return self.nodes[0]

    @property
    def servername(self):
        """For clients."""
        return ",".join(node.servername for node in self.nodes)

    def new_server(self, role):
        """Return a machine that no license names yet. It prefers the member with its number."""
        urls, first = self.etcd.urls, ROLES.index(role)
        if relays := self.etcd.relays:
            ports = [relays.add(port, f"etcd{n}", role) for n, port in enumerate(self.etcd.ports)]
            urls = [f"http://{HOST}:{port}" for port in ports]
        flags = ["--etcd", ",".join(urls[first:] + urls[:first]), *self._flags]
        folder = self._folder / f"machine{len(self._made)}"
        self._made.append(Server(folder, role, flags, self._program))
        return self._made[-1]

    def write_license(self, first="", *, to=None, **features):
        """Write the license. ``first`` ends the first SERVER line, a feature ends its own line."""
        lines = [f"SERVER {HOST} ANY {node.port}" for node in self.nodes]
        lines[0] += f" {first}"
        lines.append(f"VENDOR {self.vendor}")
        for name, rest in (features or {"F": "permanent 5 BORROW=720"}).items():
            lines.append(f"FEATURE {name} {self.vendor} 1.0 {rest} SIGN=0123ABCD")
        for node in to or self.nodes:
            node.license.write_text("\n".join([*lines, ""]), "ascii")

    def start(self, *nodes):
        """Start or restart servers, by default all; return the master."""
        for node in nodes or self.nodes:
            node.restart()
        return self.wait_until_serving()

    def send_to_master(self, ask):
        """Return the final answer of a master, as a client would, through any election."""
        answers = []

        def is_answered():
            answers[:] = [ask(self.wait_for_master())]
            return answers[0].status not in {421, 429, 503}

        wait_until(is_answered, "a master answers", LIMIT_S)
        return answers[0]

    def take(self, checkout_id=None, **members):
        """See `Wire.take` and `send_to_master`."""
        checkout_id = checkout_id or new_id()
        return self.send_to_master(lambda master: master.take(checkout_id, **members))

    def give_back(self, checkout_id):
        """See `send_to_master`."""
        return self.send_to_master(lambda master: master.give_back(checkout_id))

    def pool(self, feature="F"):
        """Return the usage of a feature."""
        return next(pool for pool in self.usage()["features"] if pool["feature"] == feature)

    def usage(self):
        """Return the master's report."""
        return self.send_to_master(lambda master: master.ask("GET", "/v1/usage")).body

    def renews(self, checkout_id):
        """Whether the master renews this lease."""
        body = {"ids": [checkout_id]}
        answer = self.send_to_master(lambda master: master.ask("POST", "/v1/renewals", body))
        return "ttl_s" in answer.body["results"][checkout_id]

    def wait_for_master(self, timeout=LIMIT_S):
        """Return a server that serves."""
        return self._wait(lambda states: "master" in states, timeout)

    def wait_until_serving(self, timeout=LIMIT_S):
        """Return the master, once all others that run follow it."""
        return self._wait(lambda s: sorted(s) == ["master", *["standby"] * (len(s) - 1)], timeout)

    def _wait(self, is_right, timeout):
        deadline = time.monotonic() + max(timeout, LIMIT_S)
        while True:
            nodes = [node for node in self.nodes if node.is_running and not node.is_frozen]
            states = [node.seen().get("state", "") for node in nodes]
            if is_right(states):
                return nodes[states.index("master")]
            if time.monotonic() > deadline:
                raise StuckError(
                    f"no master: {states}\n" + "\n".join(n.said[-1500:] for n in nodes)
                )
            time.sleep(0.1)


def assert_kept(triad, *grants):
    """Each grant is known with its number, in the same cluster and a later term."""
    for grant in grants:
        borrowed = {"for_s": 3600} if "borrowed_until" in grant else {}
        again = triad.take(grant["id"], count=grant["count"], **borrowed).body
        assert again["seq"] == grant["seq"]
        assert again["cluster"] == grant["cluster"]
        assert again["term"] > grant["term"]


def assert_doctor_says(triad, words, node=None):
    """Wait until a server, by default the primary, knows the cause."""
    wait_until(lambda: words in (node or triad.primary).warnings(), words)

    def is_said():
        flags = "--timeout=15", "--servers", triad.servername
        with Child("palclient", "doctor", *flags, module=True) as doctor:
            doctor.end()
        return words in " ".join(" ".join(doctor.said).split())

    wait_until(is_said, f"doctor says that {words}", LIMIT_S)
