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
from tests.support.etcd.cluster import PATH, free_port
from tests.support.etcd.triad import LIMIT_S, Server, Triad
from tests.support.processes.children import wait_until

DIVERGED = "etcd has diverged"


class OwnTriad(Triad):
    """The same files on each machine.

    Unless a test sets ``may_diverge``, it fails if any server has reported that etcd has diverged.
    """

    may_diverge = False

    def __init__(self, folder, **how):
        # A network of its own keeps the ports of etcd apart from those of other tests.
        self._network = "127.{}.{}".format(*uuid.uuid4().bytes[:2])
        self.etcd_port = free_port()
        free_port()  # the member's second port
        super().__init__(folder, None, "--with-etcd", "--etcd-port", self.etcd_port, **how)

    def __exit__(self, *error):
        super().__exit__(*error)
        for node in self._made:
            if node.process and not self.may_diverge:
                assert DIVERGED not in node.said, node.said

    def close(self):
        """Also wait for the members, which write to the state folders for a moment longer."""
        super().close()
        wait_until(lambda: not any(map(processes_of, self._made)), "the members end", LIMIT_S)

    def new_server(self, role):
        """See `Triad`."""
        number = len(self._made)
        server = Server(self._folder / f"machine{number}", role, self._flags, self._program)
        server.host = f"{self._network}.{number + 2}"
        server.environment = {"PATH": PATH, "ETCD_NAME": "stray"}
        self._made.append(server)
        return server

    def write_license(self):
        """Also hand out the certificates."""
        lines = [f"SERVER {node.host} ANY {node.port}" for node in self.nodes]
        lines += [f"VENDOR {self.vendor}", f"FEATURE F {self.vendor} 1.0 permanent 5 SIGN=0123ABCD"]
        for node in self.nodes:
            node.license.write_text("\n".join([*lines, ""]))
        made = self._folder / "certificates"
        assert main(["etcd-certificates", "--license", str(self.primary.license), str(made)]) == 0
        for node in self.nodes:
            for path in made.glob("*.pem"):
                shutil.copy(path, node.folder)


def members(node):
    """Return the id of each etcd process that a server has started."""
    return [int(pid) for pid in re.findall(r"etcd as process (\d+)", node.said)]


def processes_of(node):
    """Return the processes that have the member's file on their command line."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if bytes(node.state / "etcd") in path.read_bytes():
                found.append(int(path.parent.name))
    return found


def wait_until_whole(triad):
    """Wait until all members run, so that the triad survives the loss of any machine."""
    triad.wait_until_serving()

    def has_run(node):
        time.sleep(0.2)
        ca, own = node.folder / "etcd-ca.pem", node.folder / f"{node.host}-etcd.pem"
        if not ca.exists():
            ca, own = node.state / "etcd" / "anchors.pem", node.state / "etcd" / "member.pem"
        url = f"https://{node.host}:{triad.etcd_port}/v3/kv/range"
        with suppress(httpx.HTTPError, OSError, ConfigError):
            tls = load_client_tls(ca, own, None)
            return httpx.post(url, json={"key": "AA=="}, verify=tls, trust_env=False).is_success

    for node in triad.nodes:
        wait_until(partial(has_run, node), f"the member of {node.host} serves", LIMIT_S)
