"""Site changes after which stale cached state could force an application to restart."""

import pytest

from palclient import CheckoutDenied, LeaseLost, PalError
from tests.simulation.recovery.application import RECOVERY_TIME_S, CallOutcome
from tests.simulation.recovery.runner import open_application

sync_and_async = pytest.mark.parametrize("client_spec", ["sync", "async"])


@pytest.fixture
def app():
    """An application whose site file points to server 0, which is running."""
    with open_application() as app:
        app.site.redirect("site", server=0)
        yield app
        assert not app.backend.violations


@pytest.fixture
def site(app):
    return app.site


def call_succeeds(app, client_spec, call="checkout"):
    """Return True, or fail with the call's error message."""
    result = app.call(client_spec, call)
    assert result.outcome is CallOutcome.SUCCESS, result.text
    return True


def cluster_id(site, server):
    return site.backend.read_usage(site.machines[server])["cluster"]


@pytest.mark.parametrize("client_spec, service", [("sync", "web"), ("async keys", "gateway")])
def test_lease_recovers_after_dns_pointed_to_unrelated_service(app, site, client_spec, service):
    lease = app.hold_lease(client_spec, "F")
    site.point_dns(server=0, target=service)

    # The restart closes the client's connection, so it resolves the name again.
    site.start(server=0)
    site.wait(site.backend.ttl_s + 1)
    assert not lease.valid

    site.point_dns(server=0, target=0)
    site.wait(5)
    assert lease.valid


def test_checkout_recovers_after_dns_pointed_to_other_publishers_server(app, site):
    site.point_dns(server=0, target="foreign")
    assert "not signed" in app.call("sync keys", "checkout").text
    site.point_dns(server=0, target=0)
    assert call_succeeds(app, "sync keys")


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("proxy", [None, 0])
def test_checkout_follows_dns_change_while_old_server_keeps_denying(app, site, proxy):
    """The old server stays reachable over TLS, directly or by proxy, but its license has expired.

    The client must resolve the name again, although its connection never fails.
    """
    site.set_certificate(server=0, authority="a", update_clients=True)
    site.set_certificate(server=1, authority="a", update_clients=True)
    site.set_proxy(proxy, update_clients=True)
    site.set_license(server=0, license_name="expired")
    site.start(server=1)
    assert "expired" in app.call("sync", "checkout").text

    site.point_dns(server=0, target=1)
    site.wait(RECOVERY_TIME_S)
    assert call_succeeds(app, "sync")


@pytest.mark.long(each_python=True)
def test_redirect_loses_only_add_on_missing_from_new_server(app, site):
    add_on_lease = app.hold_lease("sync keys", "M")
    main_lease = app.hold_lease("sync keys", "F")
    site.set_license(server=1, license_name="no add-on")
    site.redirect("site", server=1)
    site.stop(server=0)
    site.wait(site.backend.ttl_s + 1)

    assert add_on_lease.valid is False
    assert main_lease.valid is True
    assert main_lease.grant.cluster == cluster_id(site, server=1)


@pytest.mark.long(each_python=True)
def test_lease_frees_seat_of_removed_feature_and_recovers_when_it_returns(app, site):
    """The add-on M is removed from the server's license while in use, and later restored."""
    lease = app.hold_lease("sync keys", "M")
    site.set_license(server=0, license_name="no add-on")
    site.wait(site.backend.ttl_s + 10)
    pools = site.backend.read_usage(site.machines[0])["features"]
    assert lease.valid is False
    assert sum(pool["in_use"] for pool in pools) == 0

    site.set_license(server=0, license_name="all")
    site.wait(10)
    assert lease.valid


def test_trial_lease_does_not_block_checkout_from_renamed_server(app, site):
    """A trial lease for a feature that the server lost must not tie the client to the old name."""
    # Use the server for add-on M. Then remove F from its license, so that F uses the trial.
    assert app.hold_lease("sync keys trial", "M").valid
    site.set_license(server=0, license_name="only add-on")
    assert app.hold_lease("sync keys trial", "F").is_trial
    # Check M in, which leaves only the trial lease open.
    app.checkin(index=0)
    site.relocate(server=0, renames=True)
    assert call_succeeds(app, "sync keys trial", "add-on")


@pytest.mark.parametrize("client_spec", ["sync", "async", "checkout"])
def test_checkout_trusts_new_ca_after_ca_file_changes(app, site, client_spec):
    site.set_certificate(server=0, authority="a", update_clients=True)
    assert call_succeeds(app, client_spec)
    site.set_certificate(server=0, authority="b", update_clients=True)
    assert call_succeeds(app, client_spec)


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_lost_lease_recovers_after_ca_file_is_updated(app, site, reacquire):
    site.set_certificate(server=0, authority="a", update_clients=True)
    lease = app.hold_lease("sync", "F", reacquire)
    site.set_certificate(server=0, authority="b", update_clients=False)
    site.wait(site.backend.ttl_s + 1)
    assert not lease.valid

    site.trust_ca("b")
    if reacquire == "auto":
        site.wait(5)
    else:
        lease.refresh()
    assert lease.valid


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("client_spec", ["sync", "checkout keys"])
def test_lost_lease_gets_last_seat_of_server_that_replaced_its_triad(app, site, client_spec):
    """The lease's triad goes down, and its host name moves to a new server with a single seat.

    Recovery fails if one of the client's own attempts leaves that seat occupied.
    """
    site.add_unreachable_triad_members()
    lease = app.hold_lease(client_spec, "F")
    site.stop(server=0)
    site.wait(site.backend.ttl_s + 1)

    site.set_license(server=1, license_name="one seat")
    site.start(server=1)
    site.point_dns(server=0, target=1)
    site.wait(RECOVERY_TIME_S)

    assert lease.valid is True
    assert lease.grant.cluster == cluster_id(site, server=1)


@pytest.mark.long(each_python=True)
def test_unconfirmed_borrow_does_not_block_only_seat_of_replacement_server(app, site):
    """The response to a borrow request is lost, and then DNS moves to a new server with one seat.

    The client's attempts to undo the borrow must not keep its lease from getting that seat.
    """
    site.add_unreachable_triad_members()
    lease = app.hold_lease("sync", "F")
    site.set_license(server=1, license_name="one seat")
    site.start(server=1)
    site.set_network_fault("drop-responses", seconds=3)
    app.borrow(index=0)
    site.stop(server=0)
    site.point_dns(server=0, target=1)

    # The first attempt to undo the borrow occupies the new server's seat until it expires.
    site.wait(2 * site.backend.ttl_s + RECOVERY_TIME_S)
    assert lease.valid is True
    assert lease.grant.cluster == cluster_id(site, server=1)


@pytest.mark.long(each_python=True)
def test_refresh_returns_to_original_server_after_dns_change_is_reverted(app, site):
    """A lease from server 0 must be refreshable there after its client has used server 1."""
    site.add_unreachable_triad_members()
    lease = app.hold_lease("sync", "F")

    # Move the host name to server 1, and let the client discover that with a new checkout.
    site.start(server=1)
    site.point_dns(server=0, target=1)
    site.stop(server=0)
    assert call_succeeds(app, "sync")

    # Restart server 0, and point the host name back to it.
    site.repair(server=0)
    site.wait(RECOVERY_TIME_S)
    lease.refresh(timeout=3)
    assert lease.valid is True
    assert lease.grant.cluster == cluster_id(site, server=0)


@sync_and_async
def test_usage_follows_redirect(app, site, client_spec):
    assert call_succeeds(app, client_spec, "usage")
    site.set_license(server=1, license_name="no add-on")
    site.redirect("site", server=1)
    site.stop(server=0)
    report = site.backend.result_of(app.get_handle(client_spec).client.usage())
    # The old server also had the add-on M.
    assert {pool.feature for pool in report} == {"F", "B"}


def test_usage_follows_renamed_server_that_lost_leased_feature(app, site):
    """The server loses an open lease's feature, and is renamed. ``usage`` must still find it."""
    site.add_unreachable_triad_members()
    app.hold_lease("sync keys", "F")
    site.set_license(server=0, license_name="only add-on")
    site.relocate(server=0, renames=True)
    assert call_succeeds(app, "sync keys", "usage")


@sync_and_async
def test_checkout_follows_redirect_from_running_server_with_expired_license(app, site, client_spec):
    site.set_license(server=0, license_name="expired")
    with pytest.raises(CheckoutDenied):
        site.backend.result_of(app.get_handle(client_spec).client.checkout("F"))
    site.redirect("site", server=1)
    assert app.call(client_spec, "checkout").cluster == cluster_id(site, server=1)


@pytest.mark.parametrize("client_spec", ["sync", "checkout"])
def test_checkout_uses_site_server_after_user_removes_own_servername(app, site, client_spec):
    site.redirect("user", server=1)
    site.stop(server=1)
    assert "remove SERVERNAME" in app.call(client_spec, "checkout").text
    site.break_ini("user", "empty")
    # The previous settings stay in effect for ten seconds.
    site.wait(10.1)
    assert app.call(client_spec, "checkout").cluster == cluster_id(site, server=0)


@pytest.mark.long(each_python=True)
def test_errors_name_new_server_and_its_untrusted_certificate(app, site):
    lease = app.hold_lease("sync", "F")
    site.set_certificate(server=1, authority="b", update_clients=False)
    site.redirect("site", server=1)
    site.stop(server=0)
    site.wait(site.backend.ttl_s + 1)
    with pytest.raises(LeaseLost) as lease_error:
        lease.ensure_held()
    with pytest.raises(PalError) as checkout_error:
        app.get_handle("sync").client.checkout("F")

    for error in (lease_error.value, checkout_error.value):
        assert site.machines[1].name in str(error)
        assert "certificate" in str(error)
