"""Cases in which an old answer was kept as a fact, so that only a restart helped."""

import pytest

from palclient import CheckoutDenied, LeaseLost, PalError
from tests.simulation.recovery.program import PROMISED_S, Worth
from tests.simulation.recovery.running import open_program

BOTH = pytest.mark.parametrize("kind", ["sync", "async"])


@pytest.fixture
def program():
    with open_program() as program:
        program.site.redirect("site", 0)
        yield program
        assert not program.world.faults


@pytest.fixture
def site(program):
    return program.site


def succeeds(program, words, call="checkout"):
    result = program.call(words, call)
    assert result.worth is Worth.SUCCESS, result.text
    return True


def find_cluster(site, server):
    return site.world.read_usage(site.machines[server])["cluster"]


@pytest.mark.parametrize("words, stranger", [("sync", "web"), ("async keys", "gateway")])
def test_a_name_that_led_to_a_stranger_is_right_again(program, site, words, stranger):
    lease = program.hold(words, "F")
    site.point(0, stranger)
    site.start(0)
    site.wait(site.world.ttl_s + 1)
    assert not lease.valid
    site.point(0, 0)
    site.wait(5)
    assert lease.valid


def test_a_name_that_led_to_a_server_of_another_publisher_is_right_again(program, site):
    site.point(0, "foreign")
    assert "not signed" in program.call("sync keys", "checkout").text
    site.point(0, 0)
    assert succeeds(program, "sync keys")


@pytest.mark.parametrize("proxy", [None, 0])
def test_a_name_moves_on_from_a_server_that_stays_on_and_denies(program, site, proxy):
    site.certify(0, "a", tells=True)
    site.certify(1, "a", tells=True)
    site.route(proxy, tells=True)
    site.sell(0, "ended")
    site.start(1)
    assert "expired" in program.call("sync", "checkout").text
    site.point(0, 1)
    site.wait(PROMISED_S)
    assert succeeds(program, "sync")


def test_only_the_module_that_the_new_server_lacks_is_lost(program, site):
    module, main = program.hold("sync keys", "M"), program.hold("sync keys", "F")
    site.sell(1, "no module")
    site.redirect("site", 1)
    site.stop(0)
    site.wait(site.world.ttl_s + 1)
    assert module.valid is False
    assert main.valid is True
    assert main.grant.cluster == find_cluster(site, 1)


def test_a_lease_does_not_keep_a_seat_of_a_feature_that_the_license_has_lost(program, site):
    lease = program.hold("sync keys", "M")
    site.sell(0, "no module")
    site.wait(site.world.ttl_s + 10)
    pools = site.world.read_usage(site.machines[0])["features"]
    assert lease.valid is False
    assert sum(each["in_use"] for each in pools) == 0
    site.sell(0, "all")
    site.wait(10)
    assert lease.valid


def test_a_lease_on_its_trial_does_not_keep_a_checkout_from_a_renamed_server(program, site):
    assert program.hold("sync keys trial", "M").valid
    site.sell(0, "only module")
    assert program.hold("sync keys trial", "F").is_trial
    program.checkin(0)
    site.relocate(0, renames=True)
    assert succeeds(program, "sync keys trial", "module")


@pytest.mark.parametrize("kind", ["sync", "async", "checkout"])
def test_a_checkout_accepts_the_new_authority_in_its_ca_file(program, site, kind):
    site.certify(0, "a", tells=True)
    assert succeeds(program, kind)
    site.certify(0, "b", tells=True)
    assert succeeds(program, kind)


@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_a_lease_accepts_the_new_authority_in_its_ca_file(program, site, reacquire):
    site.certify(0, "a", tells=True)
    lease = program.hold("sync", "F", reacquire)
    site.certify(0, "b", tells=False)
    site.wait(site.world.ttl_s + 1)
    assert not lease.valid
    site.trust("b")
    site.wait(5) if reacquire == "auto" else lease.refresh()
    assert lease.valid


@pytest.mark.parametrize("words", ["sync", "checkout keys"])
def test_a_lost_lease_gets_the_last_seat_of_a_server_that_has_replaced_its_triad(
    program, site, words
):
    site.add_dead_names()
    lease = program.hold(words, "F")
    site.stop(0)
    site.wait(site.world.ttl_s + 1)
    site.sell(1, "one seat")
    site.start(1)
    site.point(0, 1)
    site.wait(PROMISED_S)
    assert lease.valid is True
    assert lease.grant.cluster == find_cluster(site, 1)


def test_a_borrowing_without_an_answer_keeps_no_seat_at_the_server_after_its_lender(program, site):
    site.add_dead_names()
    lease = program.hold("sync", "F")
    site.sell(1, "one seat")
    site.start(1)
    site.disturb("deaf", 3)
    program.borrow(0)
    site.stop(0)
    site.point(0, 1)
    # The first request to end the loan takes that seat, until the server lets it expire.
    site.wait(2 * site.world.ttl_s + PROMISED_S)
    assert lease.valid is True
    assert lease.grant.cluster == find_cluster(site, 1)


def test_a_refresh_finds_a_server_that_is_back_under_one_of_three_names(program, site):
    site.add_dead_names()
    lease = program.hold("sync", "F")
    site.start(1)
    site.point(0, 1)
    site.stop(0)
    assert succeeds(program, "sync")
    site.mend(0)
    site.wait(PROMISED_S)
    lease.refresh(timeout=3)
    assert lease.valid is True
    assert lease.grant.cluster == find_cluster(site, 0)


@BOTH
def test_usage_follows_a_redirect(program, site, kind):
    assert succeeds(program, kind, "usage")
    site.sell(1, "no module")
    site.redirect("site", 1)
    site.stop(0)
    report = site.world.finish(program.get_caller(kind).client.usage())
    assert {each.feature for each in report} == {"F", "B"}


def test_usage_follows_to_the_only_server_of_three_names_which_has_lost_a_feature(program, site):
    site.add_dead_names()
    program.hold("sync keys", "F")
    site.sell(0, "only module")
    site.relocate(0, renames=True)
    assert succeeds(program, "sync keys", "usage")


@BOTH
def test_a_checkout_leaves_a_server_that_stays_on_with_an_ended_license(program, site, kind):
    site.sell(0, "ended")
    with pytest.raises(CheckoutDenied):
        site.world.finish(program.get_caller(kind).client.checkout("F"))
    site.redirect("site", 1)
    assert program.call(kind, "checkout").cluster == find_cluster(site, 1)


@pytest.mark.parametrize("kind", ["sync", "checkout"])
def test_the_server_of_the_site_is_used_once_the_user_has_removed_their_own(program, site, kind):
    site.redirect("user", 1)
    site.stop(1)
    assert "remove SERVERNAME" in program.call(kind, "checkout").text
    site.spoil("user", "empty")
    site.wait(10.1)
    assert program.call(kind, "checkout").cluster == find_cluster(site, 0)


def test_errors_name_the_new_server_and_its_certificate(program, site):
    lease = program.hold("sync", "F")
    site.certify(1, "b", tells=False)
    site.redirect("site", 1)
    site.stop(0)
    site.wait(site.world.ttl_s + 1)
    with pytest.raises(LeaseLost) as lost:
        lease.ensure_held()
    with pytest.raises(PalError) as failed:
        program.get_caller("sync").client.checkout("F")
    for error in (lost.value, failed.value):
        assert site.machines[1].name in str(error)
        assert "certificate" in str(error)
