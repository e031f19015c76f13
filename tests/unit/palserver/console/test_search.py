"""Searching for names on the Overview and Events pages."""

from unicodedata import normalize

import pytest

from palserver.events.event import EventQuery

USERS = ("José García", normalize("NFD", "Renée"), "Mary Ann", "Søren Weiß", "100%")


@pytest.fixture
def server(server):
    for number, user in enumerate(USERS):
        server.checkout(f"lease-{number}", user=user)
    return server


@pytest.mark.parametrize("path, field", [("/", "q"), ("/console/events", "user")])
def test_search_finds_part_of_name_in_any_spelling(admin, path, field):
    expected_users = {
        "jose": USERS[0],
        "GARCÍA": USERS[0],
        normalize("NFD", "José"): USERS[0],
        "jose_garcia@p": USERS[0],
        "Renée": USERS[1],
        "Mary_Ann": USERS[2],
        "mary ann": USERS[2],
        "soren weiss": USERS[3],
        "%": USERS[4],
    }
    for query, expected in expected_users.items():
        text = admin.get_text(path, **{field: query})
        assert [user for user in USERS if user in text] == [expected], query


def test_event_search_matches_feature_and_needs_at_sign_for_host(admin):
    assert "Mary Ann" in admin.get_text("/console/events", feature="f")
    assert "Mary Ann" in admin.get_text("/console/events", user="@pc")
    assert "No matching events" in admin.get_text("/console/events", user="pc")
    assert "No matching events" in admin.get_text("/console/events", user="mary", feature="g")


def test_events_command_still_matches_whole_names(server):
    """Scripts that count one user's events must not get those of a longer name."""
    assert server.run(server.node.events.read(EventQuery(user="mary"), ""))["events"] == []
