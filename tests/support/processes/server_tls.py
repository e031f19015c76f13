"""Turn on TLS at a running palserver."""

import trustme

from tests.support.processes.children import wait_until
from tests.support.processes.servers import HOST


def write_certificate(folder):
    """Return the flags of a server with TLS, and the file of its authority."""
    authority, pem, ca_file = trustme.CA(), folder / "tls.pem", folder / "ca.pem"
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(pem)
    authority.cert_pem.write_to_path(ca_file)
    return ["--tls-cert", pem], ca_file


def wait_for_renewal(client):
    """Wait until the client has renewed its lease once more."""
    before = client.counters.renewals
    wait_until(lambda: client.counters.renewals > before, "a renewal", 90)
