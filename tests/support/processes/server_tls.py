"""Helpers for tests that enable TLS on a running server."""

import trustme

from tests.support.processes.children import wait_until
from tests.support.processes.servers import HOST


def write_certificate(directory):
    """Write a server certificate, and return the palserver flags that use it and the CA file."""
    authority = trustme.CA()
    cert_file = directory / "tls.pem"
    ca_file = directory / "ca.pem"
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(cert_file)
    authority.cert_pem.write_to_path(ca_file)
    return ["--tls-cert", cert_file], ca_file


def wait_for_renewal(client):
    """Wait until the client has renewed its lease once more."""
    initial_count = client.counters.renewals
    wait_until(lambda: client.counters.renewals > initial_count, "a renewal", 90)
