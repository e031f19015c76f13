"""What the console says about queued checkouts."""

import pytest

from palserver.model.requests import Checkout


def apply_rules(server, text):
    server.options.write_text(text)
    server.run(server.admin.reread())


@pytest.mark.parametrize(
    "case",
    [
        ("MAX 2 F USER ann", 1, "A MAX rule allows no more.", "Line 1 of the options file limits"),
        ("RESERVE 3 F USER eve", 1, "reserved for others", "reservation is on line 1"),
        ("# No rules", 4, "2 of 5 seats of 'F' are in use (seats requested: 4", ""),
    ],
)
def test_overview_says_why_user_waits_while_seats_are_free(server, admin, make_browser, case):
    rules, count, reason, private_detail = case
    apply_rules(server, rules)
    server.checkout("held", count=2)
    assert server.checkout("queued", count=count, queue=True) == 202

    public_text = make_browser().get_text()
    assert reason in public_text
    assert "options file" not in public_text
    assert private_detail in admin.get_text()


def test_second_computer_of_named_user_is_not_blamed_on_max_rule(server, admin):
    server.write_license("1.0 permanent 5 USER_BASED")
    apply_rules(server, "INCLUDE F USER ann")
    server.checkout("held")
    holder = {"user": "ann", "host": "laptop"}
    server.request(Checkout(id="a", feature="F", version="1.0", count=1, holder=holder, queue=True))
    assert "seat is in use" in admin.get_text()
    assert "MAX" not in admin.get_text()


def test_overview_names_max_rule_in_full_pool(server, admin):
    apply_rules(server, "MAX 2 F USER ann")
    server.checkout("two", user="ann", count=2)
    server.checkout("three", user="bob", count=3)
    server.checkout("third", user="ann", queue=True)
    server.checkout("first", user="cy", queue=True)

    assert "position 1 A MAX rule allows no more. Line 1 of the options" in admin.get_text()
    assert admin.get().body.count("reason") == 1


def test_wait_reason_follows_pool_and_leaves_it_unchanged(server, admin):
    server.checkout("one", user="ann")
    server.checkout("four", user="bob", count=4)
    server.checkout("large", user="cy", count=3, queue=True)
    server.checkout("small", user="dee", queue=True)
    assert "reason" not in admin.get().body

    server.checkin("one")
    server.advance(1)
    assert "position 2 The free seats are kept for earlier" in admin.get_text()

    server.checkin("four")
    server.advance(1)
    assert admin.get_text().count("will be granted shortly") == 2
    assert server.seats_in_use() == 0


@pytest.fixture
def full_pool(server):
    server.checkout("held", user="ann", count=5)
    assert server.checkout("queued", user="jo", queue=True) == 202


@pytest.mark.usefixtures("full_pool")
@pytest.mark.parametrize("rule", ["EXCLUDE F USER jo", "INCLUDE F USER ann", "MAX 0 F USER jo"])
def test_preview_names_queued_user_whom_rule_denies(server, admin, rule):
    server.options.write_text(rule)
    assert "1 queued user of F would be denied: jo@pc." in admin.get_text("/console/reread")


@pytest.mark.usefixtures("full_pool")
def test_preview_ignores_queued_user_who_can_still_be_served(server, admin):
    server.options.write_text("MAX 5 F HOST pc\nEXCLUDE F USER eve")
    assert "would be denied" not in admin.get_text("/console/reread")


@pytest.mark.usefixtures("full_pool")
def test_preview_names_queued_user_if_access_key_is_first_or_removed(server, admin, keys_file):
    warning = "1 queued user of F would be denied without a valid access key: jo@pc."
    first, second = "5f1c" * 8, "e09a7b31" * 4

    for text, is_warned in ((first, True), (f"{first}\n{second}", False), (second, True)):
        keys_file.write_text(text)
        assert (warning in admin.get_text("/console/reread")) == is_warned
        assert admin.submit("/console/reread").status == 200
        assert server.warnings("options") == []
