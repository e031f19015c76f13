"""Start servers as they run in production, with signed responses and optional TLS."""

import json
import logging
import os
import shutil
import ssl
import tempfile
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import cache, partial
from hashlib import sha256
from http.client import HTTPSConnection
from pathlib import Path
from unittest.mock import patch

import trustme
from cryptography.hazmat.primitives import serialization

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

NEW_SESSION_PREFIX = ["setsid"] if shutil.which("setsid") else []
"""Linux divides CPU time by session, so a server must not share one with the load generator."""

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


def pin_key_exchange(context):
    """Make a TLS context offer only `KEY_EXCHANGE`.

    Early versions of Python 3.11 cannot select X25519. They offer the system's groups instead.
    Server processes still accept no other group, but agreeing on it may take another round trip.
    """
    try:
        context.set_ecdh_curve(KEY_EXCHANGE)
    except ssl.SSLError:
        if KEY_EXCHANGE != "X25519":
            raise
        _warn_of_unpinned_group()


@cache
def _warn_of_unpinned_group():
    logging.getLogger(__name__).warning(
        "This Python cannot select X25519, so TLS handshakes may cost more. Use a newer Python."
    )


class SiteCredentials:
    """The signing keys, license and TLS certificate for a site's servers.

    Child processes need ``environment`` to use `KEY_EXCHANGE`.
    """

    def __init__(self, directory, *, has_tls=False, key_type=trustme.KeyType.ECDSA):
        """Generate the keys and certificate, and collect the server flags that refer to them."""
        # The publisher's key signs the license, and the server's key signs responses.
        self.publisher = new_key()
        self._server_key = new_key()
        key_file = directory / "server.pem"
        cert_file = directory / "tls.pem"
        unencrypted_pem = (
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        key_file.write_bytes(self._server_key.private.private_bytes(*unencrypted_pem))
        key_file.chmod(0o600)

        self.flags = ["--server-key", key_file]
        self.client_tls = None
        self.signature_headers = b""
        self.environment = {}

        if has_tls:
            # Create a private CA that the clients trust.
            authority = trustme.CA(key_type=key_type)
            self.client_tls = ssl.create_default_context()
            authority.configure_trust(self.client_tls)

            # Pin the key exchange group here and in subprocesses, since it affects handshake cost.
            pin_key_exchange(self.client_tls)
            openssl_conf = directory / "openssl.cnf"
            openssl_conf.write_text(OPENSSL_CONF)
            self.environment["OPENSSL_CONF"] = str(openssl_conf)

            # Write the CA certificate for client processes, and the certificate for the servers.
            self.ca_file = directory / "ca.pem"
            authority.cert_pem.write_to_path(self.ca_file)
            certificate = authority.issue_cert(HOST, key_type=key_type)
            certificate.private_key_and_cert_chain_pem.write_to_path(cert_file)
            self.flags += ["--tls-cert", cert_file]

    def start(self, server, *flags, discard_log=True, **options):
        """Start a single server with this site's keys and environment."""
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        launcher = [*NEW_SESSION_PREFIX, "env", *variables] if variables else NEW_SESSION_PREFIX
        return server.start(
            *self.flags, *flags, command_prefix=launcher, discard_log=discard_log, **options
        )

    def write_license(self, servers, vendor):
        """Write a signed license for each server. Feature X has many seats, and ONE has one.

        Also sets ``signature_headers``, with which a request gets a signed response.
        """
        lines = [
            f"SERVER {HOST} ANY {server.port} KEY={self._server_key.public.hex()}"
            for server in servers
        ]
        lines += [f"VENDOR {vendor}", f"FEATURE X {vendor} 1.0 permanent {SEATS}"]
        lines += [f"FEATURE ONE {vendor} 1.0 permanent 1", ""]
        text = sign_license("\n".join(lines), self.publisher)
        for server in servers:
            server.license_file.write_text(text)
            if self.client_tls:
                server.request = partial(self._request_over_tls, server.port)
        digest = sha256(text.encode()).hexdigest().encode()
        self.signature_headers = b"nonce: %b\r\nknown-license: %b\r\n" % (b"0" * 32, digest)

    def _request_over_tls(self, port, method, path):
        with closing(
            HTTPSConnection(HOST, port, timeout=WAIT_TIMEOUT_S, context=self.client_tls)
        ) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            return ServerResponse(response.status, {}, json.load(response))


@dataclass(frozen=True)
class Deployment:
    """A running server or triad. ``master`` is the server that was master at startup."""

    site: SiteCredentials
    servername: str
    master: ProtocolClient
    standbys: tuple[ProtocolClient, ...] = ()
    etcd_url: str = ""

    def client(self, **arguments):
        """Return a client that accepts only signed responses."""
        keys = [self.site.publisher.public.hex()]
        return Client(
            self.servername, tls=self.site.client_tls or False, publisher_keys=keys, **arguments
        )

    def checkout_seats(self, seats):
        """Check out seats of feature X, each for a different user, and return the lease IDs."""
        # A high client number keeps these IDs distinct from those of the load generator's clients.
        lease_ids = [load.make_lease_id(2**31, number) for number in range(seats)]
        # "ann" is the user name in the request template.
        bodies = (load.CHECKOUT_BODY.replace(b"ann", b"user%d" % number) for number in range(seats))
        requests = map(load.checkout_request, lease_ids, bodies)

        # Up to 48 connections draw from the same iterator. The responses are not needed.
        for _ in load.send_concurrently(
            self.master.port, [requests] * min(seats, 48), self.site.client_tls
        ):
            pass
        return lease_ids

    def cpu_s(self):
        """Return the total CPU time that the master's process has used. Linux only."""
        return process_cpu_s(self.master.process.pid)


@contextmanager
def run_single_server(*flags, initial_state=None, **site_options):
    """Run a server with a signed license. ``site_options`` are passed to `SiteCredentials`.

    ``initial_state`` is a directory to copy to the state directory.
    """
    with tempfile.TemporaryDirectory() as directory, ServerProcess(Path(directory)) as server:
        site = SiteCredentials(Path(directory), **site_options)
        site.write_license([server], server.vendor)
        if initial_state:
            shutil.copytree(initial_state, server.state_dir)
        site.start(server, *flags)
        yield Deployment(site, server.servername, server)


@contextmanager
def run_triad(*flags, initial_state=None, **site_options):
    """Run a triad with a signed license on a three-member etcd cluster."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        site = SiteCredentials(Path(directory), **site_options)
        # Extend the launch prefix to give each process its own session. Linux divides CPU time by
        # session, so servers must not share one with the load generator.
        stack.enter_context(
            patch.object(members, "DIE_WITH_PARENT", NEW_SESSION_PREFIX + members.DIE_WITH_PARENT)
        )
        etcd = stack.enter_context(EtcdCluster(Path(directory)))
        triad = stack.enter_context(PalserverTriad(Path(directory), etcd, *site.flags, *flags))
        site.write_license(triad.nodes, triad.vendor)
        for node in triad.nodes:
            node.environment = site.environment
            if initial_state:
                shutil.copytree(initial_state, node.state_dir)
        master = triad.start()
        standbys = tuple(node for node in triad.nodes if node is not master)
        yield Deployment(site, triad.servername, master, standbys, etcd.urls[0])
