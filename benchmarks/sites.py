"""Servers that sign their answers, as a publisher ships them, and requests that ask for that."""

import json
import os
import shutil
import ssl
import tempfile
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from http.client import HTTPSConnection
from pathlib import Path
from unittest.mock import patch

import trustme
from cryptography.hazmat.primitives import serialization as forms

from benchmarks import load
from benchmarks.throttle import process_cpu_s
from palclient import Client
from palclient.licenses.file.signing import new_key
from palclient.licenses.file.text_signing import sign_license
from tests.support.etcd import cluster as members
from tests.support.etcd.cluster import EtcdCluster
from tests.support.etcd.triad import PalserverTriad
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import HOST, ProtocolClient, ServerProcess, ServerResponse

SEATS = 100_000

OWN_SESSION = ["setsid"] if shutil.which("setsid") else []
"""Linux shares the processors by session, and a server must not share with the load on it."""

KEY_EXCHANGE = os.environ.get("KEY_EXCHANGE") or "X25519"
"""The only TLS group that servers and clients offer: ``make bench KEY_EXCHANGE=secp384r1``.

Otherwise the system's OpenSSL configuration would choose, which can double a handshake's cost.
"""

OPENSSL_CONF = f"""\
openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = defaults
[defaults]
Groups = {KEY_EXCHANGE}
"""


class Site:
    """The keys and certificate of some servers. X has many seats, ONE has one.

    Child processes need ``environment`` to use `KEY_EXCHANGE`.
    """

    def __init__(self, folder, *, has_tls=False, key_type=trustme.KeyType.ECDSA):
        self.publisher, self._key = new_key(), new_key()
        key_file, pem = folder / "server.pem", folder / "tls.pem"
        plain = forms.Encoding.PEM, forms.PrivateFormat.PKCS8, forms.NoEncryption()
        key_file.write_bytes(self._key.private.private_bytes(*plain))
        key_file.chmod(0o600)
        self.flags, self.trust, self.fields = ["--server-key", key_file], None, b""
        self.environment = {}
        if has_tls:
            authority, self.trust = trustme.CA(key_type=key_type), ssl.create_default_context()
            authority.configure_trust(self.trust)
            self.trust.set_ecdh_curve(KEY_EXCHANGE)
            openssl_conf = folder / "openssl.cnf"
            openssl_conf.write_text(OPENSSL_CONF)
            self.environment["OPENSSL_CONF"] = str(openssl_conf)
            self.ca_file = folder / "ca.pem"
            authority.cert_pem.write_to_path(self.ca_file)
            issued = authority.issue_cert(HOST, key_type=key_type)
            issued.private_key_and_cert_chain_pem.write_to_path(pem)
            self.flags += ["--tls-cert", pem]

    def start(self, server, *flags, discard_log=True):
        """Start a single server with this site's keys and environment."""
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        through = [*OWN_SESSION, "env", *variables] if variables else OWN_SESSION
        return server.start(*self.flags, *flags, command_prefix=through, discard_log=discard_log)

    def write_license(self, servers, vendor):
        """Give each server the signed license. Then ``fields`` ask for a signed answer."""
        lines = [f"SERVER {HOST} ANY {each.port} KEY={self._key.public.hex()}" for each in servers]
        lines += [f"VENDOR {vendor}", f"FEATURE X {vendor} 1.0 permanent {SEATS}"]
        lines += [f"FEATURE ONE {vendor} 1.0 permanent 1", ""]
        text = sign_license("\n".join(lines), self.publisher)
        for each in servers:
            each.license_file.write_text(text)
            if self.trust:
                each.request = partial(self._get_by_tls, each.port)
        digest = sha256(text.encode()).hexdigest().encode()
        self.fields = b"nonce: %b\r\nknown-license: %b\r\n" % (b"0" * 32, digest)

    def _get_by_tls(self, port, method, path):
        with closing(
            HTTPSConnection(HOST, port, timeout=WAIT_TIMEOUT_S, context=self.trust)
        ) as asked:
            asked.request(method, path)
            reply = asked.getresponse()
            return ServerResponse(reply.status, {}, json.load(reply))


@dataclass(frozen=True)
class Running:
    """A site at work. ``master`` speaks the protocol to the server that is master at the start."""

    site: Site
    servername: str
    master: ProtocolClient

    def client(self, **arguments):
        """Return a client that accepts only signed answers."""
        keys = [self.site.publisher.public.hex()]
        return Client(
            self.servername, tls=self.site.trust or False, publisher_keys=keys, **arguments
        )

    def fill(self, seats):
        """Check out seats of X, each for another user, and return their ids."""
        ids = [load.lease_id_of(2**31, number) for number in range(seats)]
        bodies = (load.BODY.replace(b"ann", b"user%d" % number) for number in range(seats))
        requests = map(load.checkout_request, ids, bodies)
        for _ in load.answers(self.master.port, [requests] * min(seats, 16), self.site.trust):
            pass
        return ids

    def cpu_s(self):
        """Return the CPU time of all threads of the master so far. Linux only."""
        return process_cpu_s(self.master.process.pid)


@contextmanager
def one_server(*flags, **site_options):
    """Run a server. ``site_options`` are passed to `Site`."""
    with tempfile.TemporaryDirectory() as name, ServerProcess(Path(name)) as server:
        site = Site(Path(name), **site_options)
        site.write_license([server], server.vendor)
        site.start(server, *flags)
        yield Running(site, server.servername, server)


@contextmanager
def three_servers(*flags, **site_options):
    """Run a triad, and an etcd of three members."""
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        site = Site(Path(name), **site_options)
        stack.enter_context(
            patch.object(members, "DIE_WITH_PARENT", OWN_SESSION + members.DIE_WITH_PARENT)
        )
        etcd = stack.enter_context(EtcdCluster(Path(name)))
        triad = stack.enter_context(PalserverTriad(Path(name), etcd, *site.flags, *flags))
        site.write_license(triad.nodes, triad.vendor)
        for node in triad.nodes:
            node.environment = site.environment
        yield Running(site, triad.servername, triad.start())
