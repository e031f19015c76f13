"""A triad for clients that reach only a standby, and raw requests that ask for a relay."""

import json
import socket
import sys
import uuid
from base64 import b64decode
from contextlib import ExitStack
from unittest.mock import patch

import httpx
import trustme

from palclient import Client
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palserver.cli import main
from palserver.model.roles import ROLES
from tests.support.etcd.cluster import HOST, free_port
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until
from tests.support.processes.servers import ProtocolClient

PUBLISHER_KEY = PublisherKey.generate()
ACCESS_KEY = "site-0123456789abcdef"
DNS_NAME = "pool.test"


class RelayTriad(PalserverTriad):
    """Three addresses with one port, a signed license, an access key and optional TLS.

    The primary is the master and never steps aside, so only a relay serves clients that miss it.
    The license has one seat of F, and many of SPARE.

    Attributes:
        closed_hosts: Two addresses that refuse connections, in place of blocked servers.
        silent_host: An address that never responds.
    """

    def __init__(self, directory, etcd):
        network = "127.{}.{}".format(*uuid.uuid4().bytes[:2])
        self.port = free_port()
        self.hosts = [f"{network}.{number}" for number in (2, 3, 4)]
        self.closed_hosts = [f"{network}.5", f"{network}.6"]
        self.silent_host = f"{network}.7"
        self.ca_file = directory / "ca.pem"
        self._authority = trustme.CA()
        self._authority.cert_pem.write_to_path(self.ca_file)
        super().__init__(directory, etcd)
        _, self.secondary, self.tertiary = self.nodes
        self._initial_files = {
            node.directory / name: (node.directory / name).read_bytes()
            for node in self.nodes
            for name in ("palserver.ini", "license.dat", "server.pem", "keys", "rules.opt")
        }
        self._was_restarted = False
        self._sockets = ExitStack()
        self._sockets.enter_context(socket.create_server((self.silent_host, self.port)))
        for host in self.closed_hosts:
            self._sockets.enter_context(socket.socket()).bind((host, self.port))

    def close(self):
        """Kill the servers, and free the other addresses."""
        super().close()
        self._sockets.close()

    def new_server(self, role):
        """Create a server that runs from its settings file."""
        node = super().new_server(role)
        directory = node.directory
        node.host = self.hosts[ROLES.index(role)]
        node.port = self.port
        node.servername = self.list_hosts(node.host)
        node.ini = directory / "palserver.ini"
        node.command = [sys.executable, *self._program, "run", "--config", node.ini]
        assert main(["init", str(directory), "--name", node.host, "--port", str(node.port)]) == 0
        certificate = self._authority.issue_cert(node.host, DNS_NAME)
        certificate.private_key_and_cert_chain_pem.write_to_path(directory / "tls.pem")
        (directory / "keys").write_text(ACCESS_KEY)
        (directory / "rules.opt").write_text("# No rules.\n")
        node.ini.write_text(
            f"[palserver]\nnode = {role}\netcd = {self.etcd.urls[0]}\nstate-dir = state\n"
            "license = license.dat\noptions = rules.opt\naccess-keys = keys\nttl = 20\n"
            "tls-cert = tls.pem\nallow-plain = yes\nno-relay = no\nno-step-aside = yes\n"
        )
        return node

    def write_license(self, *, to=None, seats=1):
        """Issue a license with ``seats`` seats of F to the nodes in ``to``, by default all."""
        servers = [Server.from_request(node.directory / "request.json") for node in self.nodes]
        features = [Feature("F", seats=seats, borrow_hours=24), Feature("SPARE", seats=1000)]
        text = issue_license(PUBLISHER_KEY, vendor=self.vendor, servers=servers, features=features)
        # The longer heartbeat prevents unrelated elections on a busy machine.
        text = text.replace("\nSERVER", " PRIMARY_IS_MASTER HEARTBEAT_INTERVAL=3\nSERVER", 1)
        for node in to or self.nodes:
            node.license_file.write_text(text)

    def reset(self):
        """Undo a test's edits, start any stopped server, and wait until both standbys relay."""
        edited = {
            path: content
            for path, content in self._initial_files.items()
            if not path.exists() or path.read_bytes() != content
        }
        for path, content in edited.items():
            path.touch(0o600)
            path.write_bytes(content)
        if self._was_restarted:
            self._was_restarted = False
            self.primary.stop()
        self._start_stopped_servers()
        if edited:
            self.reread()
        wait_until(
            lambda: all("relays_to" in node.try_status() for node in self.nodes[1:]),
            "both standbys offer to relay",
        )

    def restart_primary(self, *flags):
        """Run the primary with its current files and these extra flags until the next `reset`."""
        self._was_restarted = True
        self.primary.stop()
        with patch.object(self.primary, "command", [*self.primary.command, *flags]):
            self._start_stopped_servers()

    def _start_stopped_servers(self):
        for node in self.nodes:
            if not node.is_running:
                node.restart()
        wait_until(lambda: self.wait_until_serving() is self.primary, "failback", TRIAD_TIMEOUT_S)

    def reread(self):
        """Make all servers load their files, and return the command's output."""
        result = self.primary.run_command("reread", "--force")
        assert result.returncode == 0, result.stderr
        return " ".join((result.stdout + result.stderr).split())

    def list_hosts(self, *hosts):
        """Return a SERVERNAME with these hosts."""
        return ",".join(f"{self.port}@{host}" for host in hosts)

    def make_client(self, *hosts, client_class=Client, **options):
        """Return a client for these hosts that uses TLS and verifies signatures."""
        defaults = {
            "tls": self.ca_file,
            "access_key": ACCESS_KEY,
            "publisher_keys": [PUBLISHER_KEY.public],
            "timeout": TRIAD_TIMEOUT_S,
            "reacquire": "never",
        }
        return client_class(self.list_hosts(*hosts), **defaults | options)

    def run_relayed_application(self, source, standby):
        """Use the seat of F through ``standby``, with the client version in ``source``."""
        source.run(
            "relayed_application",
            standby.servername,
            PUBLISHER_KEY.public,
            PALCLIENT_ACCESS_KEY=ACCESS_KEY,
            PALCLIENT_CAFILE=str(self.ca_file),
        )

    def usage(self):
        """Return the master's usage report."""
        return RelayRequester(self.wait_for_master()).request("GET", "/v1/usage").body


class RelayRequester(ProtocolClient):
    """Sends raw requests from ``address`` that ask for a signature and an immediate relay."""

    def __init__(self, node, *, address=HOST, key=ACCESS_KEY, wait_s=30):
        super().__init__(node.port, node.host)
        self.source_address = address, 0
        term = node.status()["term"]
        self._headers = {
            "Authorization": f"Bearer {key}",
            "Nonce": uuid.uuid4().hex,
            "Prefer": f"wait={wait_s}",
            "After-Term": str(term),
            "Relay": f"term={term}, after=0",
        }

    def request(self, method, path, body=None, headers=None):
        """Send a request, and return the response."""
        return super().request(method, path, body, self._headers | (headers or {}))


def replace_text(path, old, new):
    """Replace text that must occur in a file."""
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))


def read_metric(node, name):
    """Return the value of a server's metric that has no labels."""
    lines = RelayRequester(node).request("GET", "/metrics").body.splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def read_etcd_writes(etcd):
    """Yield every key and value that was ever written to etcd, oldest first."""
    last_revision = etcd.call("kv/range", key="AA==")["header"]["revision"]
    # A zero byte for both bounds selects all keys.
    watch = {"create_request": {"key": "AA==", "range_end": "AA==", "start_revision": 1}}
    url = f"{etcd.urls[0]}/v3/watch"
    with httpx.stream("POST", url, json=watch, trust_env=False, timeout=TRIAD_TIMEOUT_S) as stream:
        for line in stream.iter_lines():
            entries = [event["kv"] for event in json.loads(line)["result"].get("events", ())]
            for entry in entries:
                yield b64decode(entry["key"]).decode(), b64decode(entry.get("value", ""))
            if any(entry["mod_revision"] == last_revision for entry in entries):
                return
