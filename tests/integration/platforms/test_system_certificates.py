"""TLS through truststore, where the system checks the certificates instead of OpenSSL."""

from importlib import import_module

import pytest

from fakeserver import FakeTriad
from palclient import Client, PalError
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.systems import skip_on_wine, windows_only

pytestmark = windows_only


@pytest.fixture
def triad():
    """A triad with TLS."""
    with FakeTriad(features={"X": 1}, heartbeat_s=5, in_process=True, tls=True) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def test_every_reconnect_passes_certificate_chain_to_system_verifier(triad, monkeypatch):
    """A resumed TLS session would have no chain to verify."""
    chains = []
    # Replace the verifier, so that the test CA need not be added to the system's trust store.
    monkeypatch.setattr(
        import_module("truststore._api"),
        "_verify_peercerts_impl",
        lambda _, chain, **__: chains.append(chain),
    )
    with Client(f"{triad.tertiary.port}@localhost", tls=True) as client:
        for _ in range(3):
            assert client.status(timeout=WAIT_TIMEOUT_S).nodes[0].reachable
            # Drop the connection, so that the next request needs a new handshake.
            triad.tertiary.down()
            triad.tertiary.heal()
    assert len(chains) >= 3
    assert all(chains)


@pytest.mark.parametrize(
    "fault",
    [pytest.param("untrusted", marks=skip_on_wine("it accepts unknown authorities")), "other_name"],
)
def test_certificate_rejected_by_system_produces_tls_advice(triad, fault):
    """The error must explain the fix, although Windows uses other error codes than OpenSSL."""
    # Make the node present a certificate that is untrusted, or for another host name.
    triad.tertiary.play(fault)
    with Client(f"{triad.tertiary.port}@localhost", tls=True) as client:

        def error_has_advice():
            with pytest.raises(PalError) as exc_info:
                client.usage(timeout=3)
            return "the names in SERVERNAME match" in str(exc_info.value)

        wait_until(error_has_advice, "a handshake fails with advice instead of timing out")
