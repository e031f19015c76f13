"""A triad whose servers run their own etcd members."""

import re
import shutil
import time
import uuid
from contextlib import suppress
from functools import partial
from pathlib import Path

import httpx

from palclient import ConfigError
from palserver.cli import main
from palserver.triad.configuration import load_client_tls
from tests.support.etcd.cluster import ETCD_SEARCH_PATH, free_port
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad, TriadServer
from tests.support.processes.children import wait_until

DIVERGED_WARNING = "etcd has diverged"


class ManagedEtcdTriad(PalserverTriad):
    """A triad that runs with ``--with-etcd``.

    A test fails if any server has logged that etcd has diverged, unless it sets ``may_diverge``.
    """

    may_diverge = False

    def __init__(self, directory, **options):
        # A random loopback subnet keeps the etcd ports from clashing with those of other tests.
        self._network = "127.{}.{}".format(*uuid.uuid4().bytes[:2])
        self.etcd_port = free_port()
        free_port()  # skip the next port, which etcd also uses
        super().__init__(directory, None, "--with-etcd", "--etcd-port", self.etcd_port, **options)

    def __exit__(self, *error):
        super().__exit__(*error)
        for node in self._all_servers:
            if node.process and not self.may_diverge:
                assert DIVERGED_WARNING not in node.output, node.output

    def close(self):
        """Kill the servers, and wait for their etcd members, which keep writing for a moment."""
        super().close()
        wait_until(
            lambda: not any(map(running_etcd_pids, self._all_servers)),
            "etcd exits",
            TRIAD_TIMEOUT_S,
        )

    def new_server(self, role):
        """Create a server with its own loopback address. It is not in the license yet."""
        number = len(self._all_servers)
        server = TriadServer(self._directory / f"machine{number}", role, self._flags, self._program)
        server.host = f"{self._network}.{number + 2}"
        # The server must not pass ETCD_* environment variables on to its member.
        server.environment = {"PATH": ETCD_SEARCH_PATH, "ETCD_NAME": "stray"}
        self._all_servers.append(server)
        return server

    def write_license(self):
        """Install a license for five seats of F, and the etcd certificates, on every server."""
        lines = [f"SERVER {node.host} ANY {node.port}" for node in self.nodes]
        lines += [f"VENDOR {self.vendor}", f"FEATURE F {self.vendor} 1.0 permanent 5 SIGN=0123ABCD"]
        for node in self.nodes:
            node.license_file.write_text("\n".join([*lines, ""]))
        output_dir = self._directory / "certificates"
        assert (
            main(
                ["etcd-certificates", "--license", str(self.primary.license_file), str(output_dir)]
            )
            == 0
        )
        for node in self.nodes:
            for path in output_dir.glob("*.pem"):
                shutil.copy(path, node.directory)


def started_etcd_pids(node):
    """Return the PIDs of all etcd processes that a server has logged starting, oldest first."""
    return [int(pid) for pid in re.findall(r"etcd as process (\d+)", node.output)]


def running_etcd_pids(node):
    """Return the PIDs of running processes whose command line names a server's etcd directory."""
    pids = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if bytes(node.state_dir / "etcd") in path.read_bytes():
                pids.append(int(path.parent.name))
    return pids


def wait_until_healthy(triad):
    """Wait until all servers and etcd members are serving, so that any one machine may fail."""
    triad.wait_for_normal_failover()

    def member_is_serving(node):
        """Return whether the node's etcd member serves a read of an arbitrary key."""
        time.sleep(0.2)  # limits the polling rate
        ca = node.directory / "etcd-ca.pem"
        certificate = node.directory / f"{node.host}-etcd.pem"
        if not ca.exists():
            # The server has derived its certificate from its server key.
            ca = node.state_dir / "etcd" / "anchors.pem"
            certificate = node.state_dir / "etcd" / "member.pem"
        url = f"https://{node.host}:{triad.etcd_port}/v3/kv/range"
        with suppress(httpx.HTTPError, OSError, ConfigError):
            tls = load_client_tls(ca, certificate, None)
            return httpx.post(url, json={"key": "AA=="}, verify=tls, trust_env=False).is_success

    for node in triad.nodes:
        wait_until(
            partial(member_is_serving, node), f"the member of {node.host} serves", TRIAD_TIMEOUT_S
        )
