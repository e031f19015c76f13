"""Features are added to or removed from the server's license while a client runs."""

import pytest

import palclient
from palclient import LeaseLost
from palclient.issuing import Feature
from tests.simulation.client.helpers import replace_license
from tests.support.simulated.clients import SERVERNAME, TTL_S
from tests.support.simulated.redirects import ONE_SEAT

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


@pytest.mark.parametrize("is_same_server", [True, False])
def test_feature_missing_after_redirect_does_not_affect_other_lease(scenario, is_same_server):
    """The INI file now names a server that has feature F, but not add-on M. Only M may be lost."""
    replace_license(scenario, scenario.old_server, Feature("M", seats=1), Feature("F", seats=1))
    add_on_lease = scenario.simulation.track_lease(scenario.client.checkout("M"))
    scenario.simulation.advance(5)
    main_lease = scenario.checkout()
    if is_same_server:
        scenario.admin.rename_server()
        replace_license(scenario, scenario.old_server, Feature("F", seats=1))
    else:
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)

    assert [event.lease_id for event in scenario.events_of(palclient.Lost)] == [add_on_lease.id]
    assert main_lease.valid is True
    assert scenario.admin.server.seats_in_use() == 1
    assert [pool.feature for pool in scenario.client.usage()] == ["F"]
    with pytest.raises(LeaseLost) as exc_info:
        add_on_lease.ensure_held()
    assert exc_info.value.cause == "feature-unknown"
    assert f"now points to 27000@{scenario.admin.hostnames[0]}" in str(exc_info.value)


def test_refused_renewal_of_removed_feature_does_not_delay_other_lease(scenario):
    """A client holds features M and F, and M is then removed from the server's license.

    F must still be renewed on time. An overdue renewal would emit a `Suspect` event.
    """
    replace_license(scenario, scenario.old_server, Feature("M", seats=1), Feature("F", seats=1))
    scenario.simulation.track_lease(scenario.client.checkout("M"))
    scenario.simulation.advance(5)
    main_lease = scenario.checkout()
    replace_license(scenario, scenario.old_server, Feature("F", seats=1))
    scenario.simulation.advance(TTL_S)

    assert main_lease.id not in [event.lease_id for event in scenario.events_of(palclient.Suspect)]
    assert main_lease.valid is True
    assert str(main_lease.master) == SERVERNAME


def test_usage_works_after_only_used_feature_is_removed_from_license(scenario):
    scenario.checkout().checkin()
    replace_license(scenario, scenario.old_server, Feature("G", seats=1))
    assert [pool.feature for pool in scenario.client.usage(timeout=0)] == ["G"]


@pytest.mark.parametrize("cause", ["no server", "no feature"])
def test_trial_lease_takes_seat_within_one_minute_of_availability(scenario, cause):
    if cause == "no server":
        scenario.admin.ini_path.unlink()
    else:
        replace_license(scenario, scenario.old_server, Feature("G", seats=1))
    lease = scenario.checkout(scenario.make_client_with_trial())
    scenario.simulation.advance(100)
    assert lease.is_trial

    if cause == "no server":
        scenario.admin.write_ini()
    else:
        replace_license(scenario, scenario.old_server, Feature("F", seats=1))
    scenario.simulation.advance(61)
    assert lease.is_local is False
    assert scenario.old_server.seats_in_use() == 1


@pytest.mark.long(each_python=True)
def test_lost_lease_of_removed_feature_holds_no_seat(scenario):
    """The lease's feature is removed from the license. Its retries must not leak a checkout."""
    # Give the server three host names, of which only the first keeps resolving.
    scenario.admin.rename_server()
    lease = scenario.checkout()
    for name in scenario.admin.hostnames[1:]:
        del scenario.simulation.servers_by_host[name]
    replace_license(scenario, scenario.old_server, Feature("G", seats=1))
    scenario.simulation.advance(3 * TTL_S)

    assert lease.valid is False
    assert sum(scenario.admin.checkouts_by_pid(scenario.old_server).values()) == 0
