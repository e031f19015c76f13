"""A different cluster starts to respond at one of the client's host names."""

import re

import pytest

from palclient import Client, LeaseLost, SeatsTaken
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.redirects import ONE_SEAT, TWO_SEATS

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


@pytest.mark.parametrize("has_explicit_servers", [True, False])
@pytest.mark.parametrize("call", ["lease", "checkout", "usage"])
def test_client_switches_to_new_cluster_behind_one_of_three_hostnames(
    scenario, call, has_explicit_servers
):
    """The old server is down, and one of its three host names now resolves to a new cluster.

    The settings are unchanged, and one node normally cannot replace the known cluster ID. Still, a
    running lease, a new checkout and a usage query must each switch to it.
    """
    # Give the old server three host names, and connect to it.
    scenario.admin.rename_server()
    hostnames = scenario.admin.hostnames
    ini_text = scenario.admin.ini_path.read_text()
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    # Pass the SERVERNAME value directly, or use the client that reads the INI file.
    client = (
        Client(ini_text.split("=")[1].strip(), publisher_keys=publisher_keys)
        if has_explicit_servers
        else scenario.client
    )
    lease = scenario.checkout(client)
    if call != "lease":
        lease.checkin()

    # Start the new server, point one old name to it, and restore the INI file.
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True
    scenario.simulation.servers_by_host[hostnames[1]] = new_server
    scenario.admin.write_ini(ini_text)

    if call == "lease":
        assert scenario.stays_valid_over_time(lease)
    elif call == "checkout":
        scenario.checkout(client, timeout=2)
    else:
        client.usage(timeout=2)

    # A lease or checkout takes one seat, and a usage query none.
    assert new_server.seats_in_use() == (call != "usage")


def test_other_cluster_is_ignored_while_current_cluster_responds(scenario):
    """One of three host names moves to another cluster. Even a denial must not cause a switch."""
    # Give the old server three host names, and connect to it.
    scenario.admin.rename_server()
    hostnames = scenario.admin.hostnames
    ini_text = scenario.admin.ini_path.read_text()
    lease = scenario.checkout()
    # Start a new server, but restore the INI file. Point the second name to it, and drop the third.
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.admin.write_ini(ini_text)
    scenario.simulation.servers_by_host[hostnames[1]] = new_server
    del scenario.simulation.servers_by_host[hostnames[2]]
    # Let the client see both clusters, then fill the old server's pool.
    scenario.client.status()
    scenario.old_server.checkout("other-user", for_s=3600)

    with pytest.raises(SeatsTaken):
        scenario.checkout()
    assert scenario.stays_valid_over_time(lease) is True
    assert new_server.seats_in_use() == 0
    # The lease still uses the route to the configured servers.
    assert lease._session.route is scenario.client._provider.config_loader.configured_route


@pytest.mark.long(each_python=True)
def test_lost_lease_waits_for_free_seat_on_replacement_cluster(scenario, caplog):
    """The INI file is unchanged, but one of its host names now resolves to a full new server."""
    # Give the old server three host names, and connect to it.
    scenario.admin.rename_server()
    hostnames = scenario.admin.hostnames
    ini_text = scenario.admin.ini_path.read_text()
    lease = scenario.checkout()
    # Replace it with a server whose only seat another client takes.
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    competing_lease = scenario.checkout(Client(**scenario.admin.client_options))
    # Point one old name to the new server, and restore the INI file.
    scenario.simulation.servers_by_host[hostnames[1]] = new_server
    scenario.admin.write_ini(ini_text)
    scenario.simulation.advance(2 * TTL_S)
    pattern = f"A different server now responds .*{hostnames[1]}.* failed: .*seat"
    with pytest.raises(LeaseLost, match=pattern):
        lease.ensure_held()
    assert sum(bool(re.match(pattern, message)) for message in caplog.messages) == 1

    competing_lease.checkin()
    scenario.simulation.advance(30)
    assert lease.valid is True
    assert new_server.seats_in_use() == 1
