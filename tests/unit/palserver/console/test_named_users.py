"""What an administrator and a visitor see of named users."""

import csv
import re

import pytest

from palserver.model.requests import Checkout, Status, Usage
from tests.support.processes.console import hidden_fields, page_text


def list_team(server, names):
    server.options.write_text(f"GROUP team {names}\nINCLUDE F GROUP team\n")
    server.run(server.admin.reread(force=True))


def check_out(server, lease_id, user, host, **fields):
    fields = {"count": 1, "holder": {"user": user, "host": host}} | fields
    return server.request(Checkout(id=lease_id, feature="F", version="1.0", **fields))


def read_rows(browser, **query):
    """Return the text of each row of the holders' table, by user."""
    table = browser.get("/", **query).body.partition('class="stack holders"')[2]
    rows = table.partition("</table>")[0].split("<tr>")[2:]
    cells = [re.sub("<[^>]*>", " ", row).split() for row in rows]
    return {user: " ".join(words) for user, *words in cells}


@pytest.fixture
def site(server):
    """Three named seats. leo has left but still runs, idris is idle, and olga is left out."""
    server.write_license("1.0 permanent 3 USER_BASED BORROW")
    list_team(server, "leo ann bob")
    assert server.checkout("leo", "leo") == server.checkout("ann", "Ann") == 201
    list_team(server, "ann bob idris olga")
    return server


@pytest.mark.usefixtures("site")
def test_administrator_sees_each_name_and_unlisted_holder(admin):
    rows = read_rows(admin)
    assert list(rows) == ["leo", "Ann", "bob", "idris", "olga"]
    assert rows["leo"].endswith("held no longer listed Free")
    assert rows["Ann"].startswith("pc ")
    assert rows["Ann"].endswith("held Free")
    assert rows["bob"] == rows["idris"] == "not in use"
    assert rows["olga"] == "left out"
    heading = "2 of 3 named seats in use · 1 left out · 1 no longer listed · 2 not in use"
    assert heading in admin.get_text()


@pytest.mark.parametrize(
    "query, users",
    [("left out", ["olga"]), ("not in use", ["bob", "idris"]), ("no longer listed", ["leo"])],
)
@pytest.mark.usefixtures("site")
def test_names_can_be_searched_by_status(admin, make_browser, query, users):
    assert list(read_rows(admin, q=query)) == users
    assert read_rows(make_browser(), q=query) == {}


@pytest.mark.parametrize("query", [{}, {"sort": "user"}, {"feature": "F"}, {"q": "i"}])
def test_visitor_sees_no_idle_name(site, admin, make_browser, query):
    assert "idris" in admin.get("/", **query).body  # This also fills the shared caches.
    public = make_browser().get("/", **query).body
    for request in Status(), Usage():
        assert site.request(request) == 200
        public += repr(site.last_response)
    assert not re.search("bob|idris|olga|not in use|no longer listed", public)


@pytest.mark.usefixtures("site")
def test_visitor_sees_that_feature_is_named(make_browser):
    text = make_browser().get_text()
    assert "2 of 3 named seats in use" in text
    assert "F 1.0 3 named permanent" in text


def test_holder_beyond_limit_of_its_version_is_left_out(server, admin):
    server.write_license("2.0 permanent 1 USER_BASED", "1.0 permanent 1 USER_BASED")
    list_team(server, "ann bob")
    assert server.checkout("ann", "ann", "2.0") == server.checkout("bob", "bob") == 201
    list_team(server, "bob ann")
    rows = read_rows(admin)
    assert "left out" in rows["ann"]
    assert "left out" not in rows["bob"]


def test_floating_feature_has_no_list_until_it_is_named(server, admin):
    server.write_license("1.0 31-dec-2030 5", "1.0 permanent 2 USER_BASED START=1-jan-2031")
    list_team(server, "ann bob")
    server.checkout("ann")
    assert list(read_rows(admin)) == ["ann"]
    assert "1 of 5 in use" in admin.get_text()
    assert "F: 5 seats" in admin.get_text("/console/reread")


def test_waiter_is_told_where_her_own_seat_is(site, admin):
    assert check_out(site, "second", "ann", "laptop", queue=True) == 202
    assert "in use on host 'pc'" in admin.get_text()


def test_waiter_is_told_who_has_borrowed_her_seat(server, admin, make_browser):
    server.write_license("1.0 permanent 1 USER_BASED BORROW")
    list_team(server, "leo")
    assert server.checkout("leo", "leo", for_s=3600) == 201
    list_team(server, "nia")
    assert server.checkout("nia", "nia", queue=True) == 202
    assert re.search(r"nia .* borrowed until 2030-\S+ by 'leo'", admin.get_text())
    assert "has borrowed the seat" in make_browser().get_text()
    assert "not in use" not in admin.get_text()


def test_preview_says_named_and_counts_people(site, admin):
    for number in range(3):
        assert site.checkout(f"window-{number}", "ann") == 201
    site.options.write_text("INCLUDE F USER bob\n")
    text = admin.get_text("/console/reread")
    assert "F: 3 named seats" in text
    assert re.search(r"1 current holder of F [a-z ]+: ann@pc\. ", text)


def test_free_counts_seat_that_checkouts_share_once(site, admin):
    for number in range(2):
        assert site.checkout(f"window-{number}", "Ann") == 201
    page = admin.get("/console/free", feature="F", user="Ann", host="pc")
    assert "Free this seat?" in page_text(page)
    assert "has 3 checkouts" in page_text(page)
    assert "Released 1 seat of F" in page_text(admin.post("/console/free", **hidden_fields(page)))
    assert site.seats_in_use() == 1


@pytest.mark.parametrize("host, remaining", [("laptop", "desk"), ("pc", "away")])
def test_free_promises_no_seat_that_another_computer_keeps(server, admin, host, remaining):
    server.write_license("1.0 permanent 1 USER_BASED DUP_GROUP=U")
    list_team(server, "ann")
    assert server.checkout("desk") == check_out(server, "away", "ann", "laptop") == 201
    page = admin.get("/console/free", feature="F", user="ann", host=host)
    assert "End the use of a shared seat?" in page_text(page)
    assert "They shared a seat" in page_text(admin.post("/console/free", **hidden_fields(page)))
    assert server.renew("desk", "away") == [remaining]
    assert server.seats_in_use() == 1


@pytest.mark.parametrize("host", ["pc", "laptop"])
def test_free_does_not_take_lingering_seat_for_shared_one(server, admin, host):
    server.write_license("1.0 permanent 2 DUP_GROUP=U")
    list_team(server, "ann\nLINGER F 600")
    assert server.checkout("desk") == 201
    server.checkin("desk")
    assert check_out(server, "away", "ann", "laptop") == 201
    page = admin.get("/console/free", feature="F", user="ann", host=host)
    assert "They shared" not in page_text(admin.post("/console/free", **hidden_fields(page)))
    assert server.seats_in_use() == 1


def test_free_does_not_call_seats_shared_if_smaller_checkout_remains(server, admin):
    server.write_license("1.0 permanent 10 DUP_GROUP=U")
    list_team(server, "ann")
    assert check_out(server, "job", "ann", "cluster", count=8) == server.checkout("desk") == 201
    page = admin.get("/console/free", feature="F", user="ann", host="cluster")
    assert "shared seat" not in page_text(page)
    assert "They shared" not in page_text(admin.post("/console/free", **hidden_fields(page)))
    assert server.seats_in_use() == 1


def test_nobody_waits_for_leaver_who_only_waits_too(server, admin):
    server.write_license("1.0 permanent 2 USER_BASED")
    list_team(server, "leo ann")
    for user in "leo", "ann":
        assert server.checkout(user, user) == 201
        assert check_out(server, f"{user}-away", user, "laptop", queue=True) == 202
    list_team(server, "nia ann")
    server.checkin("leo", "ann")
    assert re.search(r"ann .* will be granted shortly", admin.get_text())


def test_report_counts_left_out_user_as_shortage_but_not_unlisted_one(site, admin):
    for user in "olga", "olga", "stranger":
        assert site.checkout(user, user) == "not-included"
    site.advance(1)
    feature, *rows = csv.DictReader(admin.get("/console/usage.csv").body.splitlines())
    figures = [feature[name] for name in ("users", "denials", "found_full", "no_seat")]
    assert figures == ["2", "3", "1", "1"]
    assert [row["user"] for row in rows if row["user"] and row["no_seat"] == "1"] == ["olga"]
