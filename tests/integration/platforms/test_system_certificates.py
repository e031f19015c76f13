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


def test_a_client_connects_again(triad, monkeypatch):
    """A resumed session would have no chain. The stand-in spares the system's store our CA."""
    chains = []
    monkeypatch.setattr(
        import_module("truststore._api"),
        "_verify_peercerts_impl",
        lambda _, chain, **__: chains.append(chain),
    )
    with Client(f"{triad.tertiary.port}@localhost", tls=True) as client:
        for _ in range(3):
            assert client.status(timeout=WAIT_TIMEOUT_S).nodes[0].reachable
            triad.tertiary.down()
            triad.tertiary.heal()
    assert len(chains) >= 3
    assert all(chains)


@pytest.mark.parametrize(
    "fault",
    [pytest.param("untrusted", marks=skip_on_wine("it accepts unknown authorities")), "other_name"],
)
def test_a_certificate_that_the_system_rejects_gets_our_advice(triad, fault):
    """The system has error codes of its own."""
    triad.tertiary.play(fault)
    with Client(f"{triad.tertiary.port}@localhost", tls=True) as client:

        def gets_advice():
            with pytest.raises(PalError) as caught:
                client.usage(timeout=3)
            return "the names in SERVERNAME match" in str(caught.value)

        wait_until(gets_advice, "a handshake ends in time, and with our advice")
