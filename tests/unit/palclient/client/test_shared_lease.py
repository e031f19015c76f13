"""How long ``palclient.seat`` keeps a seat that is no longer used."""

import pytest

import palclient
from palclient.client.shared_lease import LINGER_S

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_second_use_restarts_linger_period(scenario):
    """``palclient.seat`` keeps an unused seat for ``LINGER_S``, counted from its latest use."""
    for _ in range(2):
        with palclient.seat("F", **scenario.admin.client_options):
            scenario.simulation.advance(LINGER_S)
        scenario.simulation.advance(LINGER_S / 2)
        assert scenario.old_server.seats_in_use() == 1

    scenario.simulation.advance(LINGER_S)
    assert scenario.old_server.seats_in_use() == 0
