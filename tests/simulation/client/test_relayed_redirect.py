"""An application whose renewals are relayed follows a corrected SERVERNAME, and nothing else."""

import pytest

import palclient
from tests.simulation.client.helpers import logged_warnings
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.redirects import TWO_SEATS

pytestmark = pytest.mark.usefixtures("isolated_default_clients")

STANDBY = "127.0.0.1"
TWO_RENEWALS_S = 2 * TTL_S / 3


@pytest.fixture(autouse=True)
def _relay_through_first_host(scenario, monkeypatch):
    """Mark the responses from the original host name as relayed by a standby."""
    deliver = scenario.simulation._deliver_request

    def deliver_and_mark(exchange, delivers_response, server):
        fields = server.node.common_response_fields()
        if exchange.pending.endpoint.host == STANDBY:
            master = {"node": "27000@new.invalid", "role": "primary"}
            fields = {**fields, "role": "secondary", "relays_to": master, "relayed": True}
        with monkeypatch.context() as patch:
            patch.setattr(server.node, "common_response_fields", lambda: fields)
            deliver(exchange, delivers_response, server)

    monkeypatch.setattr(scenario.simulation, "_deliver_request", deliver_and_mark)


def test_lease_follows_each_corrected_file_with_same_seat(scenario):
    other_ini = scenario.directory / "plugin.ini"
    other_ini.write_text(scenario.admin.ini_path.read_text())
    options = scenario.admin.client_options
    first = scenario.checkout(palclient, **options)
    second = scenario.checkout(palclient, **options | {"ini": other_ini})
    grants = first.grant, second.grant

    scenario.admin.rename_server(keep_old_names=True)
    assert scenario.stays_valid_over_time(first, TWO_RENEWALS_S)
    assert first.master.host in scenario.admin.hostnames
    assert second.master.host == STANDBY

    other_ini.write_text(scenario.admin.ini_path.read_text())
    assert scenario.stays_valid_over_time(second)
    assert second.master.host in scenario.admin.hostnames
    assert (first.grant, second.grant) == grants
    assert not scenario.events


def test_client_stops_using_standby(scenario, request_log):
    lease = scenario.checkout(reacquire="never")
    scenario.simulation.advance(TTL_S)
    scenario.admin.rename_server(keep_old_names=True)
    scenario.simulation.advance(TWO_RENEWALS_S)
    request_log.clear()

    scenario.checkout()
    assert scenario.stays_valid_over_time(lease)
    assert STANDBY not in dict(request_log)


def test_lease_ignores_other_cluster(scenario):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    assert scenario.stays_valid_over_time(lease)
    scenario.checkout()
    assert scenario.old_server.seats_in_use() == 2
    assert new_server.seats_in_use() == 0


@pytest.mark.parametrize("servername", ["", "a;b", "27000@down.invalid"])
def test_lease_ignores_unusable_file(scenario, caplog, servername):
    lease = scenario.checkout()
    scenario.admin.write_ini(f"[License]\nSERVERNAME={servername}\n")
    assert scenario.stays_valid_over_time(lease)
    assert lease.master.host == STANDBY
    assert len(logged_warnings(caplog)) == 1


def test_lease_ignores_file_without_tls(scenario, caplog, request_log):
    scenario.admin.secure_server()
    lease = scenario.checkout()
    scenario.admin.write_ini("[License]\nSERVERNAME=27000@new.invalid\n")
    assert scenario.stays_valid_over_time(lease)
    assert set(dict(request_log)) == {STANDBY}
    assert caplog.text.count("disable TLS") == 1


def test_client_keeps_working_access_key(scenario):
    scenario.admin.secure_server()
    scenario.checkout()
    scenario.admin.access_key = "not-yet-on-the-servers"
    scenario.admin.write_ini()
    scenario.simulation.advance(TTL_S)
    assert scenario.checkout().valid


@pytest.mark.parametrize("key", ["not-yet-on-the-servers", None])
def test_lease_follows_file_only_once_its_access_key_works(scenario, key):
    scenario.admin.secure_server()
    lease = scenario.checkout()
    scenario.admin.access_key = key
    scenario.admin.rename_server(keep_old_names=True)
    scenario.simulation.advance(TTL_S)
    assert scenario.checkout().valid

    scenario.admin.secure_server(key=key)
    assert scenario.stays_valid_over_time(lease, TWO_RENEWALS_S)
    assert lease.master.host in scenario.admin.hostnames


def test_new_access_key_is_not_tried_on_other_cluster(scenario, request_log):
    lease = scenario.checkout()
    scenario.admin.access_key = "for-the-other-cluster"
    scenario.admin.redirect_to_new_server(TWO_SEATS)
    assert scenario.stays_valid_over_time(lease)
    assert (scenario.admin.hostnames[0], "GET") not in request_log
