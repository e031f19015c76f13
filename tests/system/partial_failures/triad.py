"""Three palserver processes with managed etcd, each in its own network namespace."""

import os
import shutil
import ssl
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import trustme

from palserver.cli import main
from palserver.triad.configuration import load_client_tls
from palserver.triad.etcd.member_config import DEFAULT_PORT as ETCD_PORT
from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH, RestartableProcess
from tests.support.etcd.managed_triad import running_etcd_pids
from tests.support.etcd.triad import SLOW_MODE_TIMEOUT_S
from tests.system.hosts.machines import create_network, enter_namespace

LICENSE_PORT = 27000
SERVER_HOSTS = ("lic1", "lic2", "lic3")
CLIENT_HOSTS = ("pc1", "pc2")
SERVERNAME = ",".join(f"{LICENSE_PORT}@{host}" for host in SERVER_HOSTS)
POOL_SEATS = 4
DEFAULT_TTL_S = 120
NORMAL_FAILOVER_S = 6.5

WAIT_TIMEOUT_S = 120.0
POLL_INTERVAL_S = 0.5


def wait_for(condition, description, timeout_s=WAIT_TIMEOUT_S):
    """Poll slowly enough not to load the servers."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, f"not within {timeout_s:g} s: {description}"
        time.sleep(POLL_INTERVAL_S)


class ServerMachine(RestartableProcess):
    """A server's process, files and host firewall."""

    def __init__(self, machine, directory, ttl_s):
        self.machine = machine
        self.state_dir = directory / "state"
        self.license_file = directory / "license.dat"
        self.scheme = "http"
        # Linux shares the CPU among sessions, so setsid keeps etcd from starving the server.
        command = machine.command(
            *("setsid", sys.executable, "-m", "palserver", "run", "--license", self.license_file),
            *("--state-dir", self.state_dir),
            *(() if ttl_s == DEFAULT_TTL_S else ("--ttl", ttl_s)),
        )
        super().__init__(command, directory)
        self.environment["PATH"] = os.pathsep.join([str(Path(ETCD).parent), ETCD_SEARCH_PATH])

    def filter_packets(self, rule, hook="input"):
        """Add an nftables rule for the ``input`` or ``output`` traffic, except on loopback."""
        interface = "iif" if hook == "input" else "oif"
        self.machine.run(
            "nft",
            "add table ip host;"
            f" add chain ip host {hook} {{ type filter hook {hook} priority 0; }};"
            f" add rule ip host {hook} {interface} eth0 {rule}",
        )

    def open_firewall(self):
        """Remove all rules."""
        self.machine.run("nft", "delete table ip host")

    def power_off(self):
        """Kill the server, and wait until its etcd member has exited."""
        self.kill()
        wait_for(lambda: not running_etcd_pids(self), "etcd exits")

    def status(self):
        """Return the status as seen on the machine itself, or {} if there is no response."""
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname = False
        unverified.verify_mode = ssl.CERT_NONE
        url = f"{self.scheme}://{self.machine.address}:{LICENSE_PORT}/v1/status"
        return self._request("GET", url, unverified)

    def warnings(self):
        """Return the warnings in its status, joined into one string."""
        return " ".join(warning["text"] for warning in self.status().get("warnings", ()))

    def is_master(self):
        """Whether it reports that it is the master."""
        return self.status().get("state") == "master"

    def call_etcd(self, path, **body):
        """Return the response of this machine's etcd member, or {} if there is none."""
        host = self.machine.name
        tls = load_client_tls(
            self.directory / "etcd-ca.pem", self.directory / f"{host}-etcd.pem", None
        )
        url = f"https://{self.machine.address}:{ETCD_PORT}/v3/{path}"
        return self._request("POST", url, tls, json=body, extensions={"sni_hostname": host})

    def is_etcd_leader(self):
        """Whether its etcd member reports that it is the leader."""
        status = self.call_etcd("maintenance/status")
        return "leader" in status and status["leader"] == status["header"]["member_id"]

    def _request(self, method, url, tls, **options):
        with (
            enter_namespace(self.machine.namespace),
            httpx.Client(verify=tls, trust_env=False, timeout=3) as http,
            suppress(httpx.HTTPError),
        ):
            return http.request(method, url, **options).raise_for_status().json()
        return {}


class MultiHostTriad:
    """The machines of a site whose license has PRIMARY_IS_MASTER. Call `start` to run the servers.

    Attributes:
        cleanup: Closed before the servers are killed.
        final_cleanup: Closed after that.
        client_settings: The environment variables that clients need.
    """

    def __init__(self, directory, ttl_s):
        self.directory = directory
        self.ttl_s = ttl_s
        self.cleanup = ExitStack()
        self.final_cleanup = ExitStack()
        self.client_settings = {}
        self._authority = trustme.CA()

    def __enter__(self):
        self.network = self.final_cleanup.enter_context(
            create_network(*SERVER_HOSTS, *CLIENT_HOSTS)
        )
        machines = self.network.machines
        self.clients = [machines[host] for host in CLIENT_HOSTS]
        self.servers = [
            ServerMachine(machines[host], self.directory / host, self.ttl_s)
            for host in SERVER_HOSTS
        ]
        self.primary, self.secondary, self.tertiary = self.servers
        for server in self.servers:
            self.cleanup.callback(server.power_off)
            self.write_license(server, POOL=POOL_SEATS, SPARE=1000)
            # Track connections from the start, so that a later rule can tell which are new.
            server.filter_packets("ct state new counter")
        self._write_etcd_certificates()
        return self

    def __exit__(self, *_error):
        with self.final_cleanup:
            self.cleanup.close()

    def write_license(self, server, **seats_by_feature):
        """Write one server's license file."""
        lines = [
            f"SERVER {listed.machine.name} {listed.machine.hostid} {LICENSE_PORT}"
            for listed in self.servers
        ]
        lines[0] += " PRIMARY_IS_MASTER"
        lines.append("VENDOR acme")
        for feature, seats in seats_by_feature.items():
            lines.append(f"FEATURE {feature} acme 1.0 permanent {seats} SIGN=0123ABCD")
        server.license_file.write_text("\n".join([*lines, ""]))

    def _write_etcd_certificates(self):
        directory = self.directory / "certificates"
        arguments = [
            "etcd-certificates",
            "--license",
            str(self.primary.license_file),
            str(directory),
        ]
        assert main(arguments) == 0
        for server in self.servers:
            for path in directory.glob("*.pem"):
                shutil.copy(path, server.directory)

    def enable_tls(self):
        """Give the servers certificates from a private CA, which only the clients trust."""
        ca_file = self.directory / "ca.pem"
        self._authority.cert_pem.write_to_path(ca_file)
        self.client_settings["PALCLIENT_CAFILE"] = str(ca_file)
        for server in self.servers:
            self.write_certificate(server, server.machine.name)
            server.command += ["--tls-cert", "tls.pem"]
            server.scheme = "https"

    def write_certificate(self, server, host, **validity):
        """Write a server's certificate. It uses RSA, so that a handshake fills a packet."""
        certificate = self._authority.issue_cert(host, key_type=trustme.KeyType.RSA, **validity)
        certificate.private_key_and_cert_chain_pem.write_to_path(server.directory / "tls.pem")

    def start(self):
        """Start the servers, and wait until the primary is the master of two standbys."""
        for server in self.servers:
            server.restart()
        self.wait_for_states("master", "standby", "standby")
        # A busy machine can put a starting server into slow mode.
        self.wait_for_normal_failover()
        self.wait_for_states("master", "standby", "standby")

    def wait_for_normal_failover(self, timeout_s=SLOW_MODE_TIMEOUT_S):
        """Wait until no server is in slow mode."""

        def is_normal():
            times_s = {server.status().get("failover_s") for server in self.servers}
            return times_s == {NORMAL_FAILOVER_S}

        wait_for(is_normal, "the failover time is normal", timeout_s)

    def wait_for_states(self, *states):
        """Wait until the three servers report these states."""

        def has_states():
            for server in self.servers:
                assert server.is_running, server.output
            return tuple(server.status().get("state") for server in self.servers) == states

        wait_for(has_states, f"the states are {states}")

    def current_term(self):
        """Return the term that the tertiary reports."""
        return self.tertiary.status()["term"]

    def move_etcd_leader(self, target):
        """Make a server's member the etcd leader, as any election could."""

        def try_transfer():
            header = target.call_etcd("maintenance/status").get("header")
            leader = next(filter(ServerMachine.is_etcd_leader, self.servers), None)
            if header and leader:
                leader.call_etcd("maintenance/transfer-leadership", targetID=header["member_id"])
            return target.is_etcd_leader()

        wait_for(try_transfer, f"{target.machine.name} is the etcd leader")

    def count_leader_transfers(self):
        """Return how often the servers have given up etcd's leadership."""
        return sum(server.output.count("Transferring the leadership") for server in self.servers)
