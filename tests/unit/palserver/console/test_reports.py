"""The console's list of audit events."""

import re


def test_second_page_of_events_continues_without_gap_or_overlap(server, admin, monkeypatch):
    monkeypatch.setattr("palserver.console.reports.EVENTS_PER_PAGE", 2)
    for number in range(4):
        server.checkout(f"lease-{number}", user=f"user{number}")

    first_page = admin.get("/console/events", feature="F")
    cursor = re.search(r"before=(\d+)", first_page.body)[1]
    second_page = admin.get_text("/console/events", feature="F", before=cursor)

    assert re.findall(r"user\d", second_page) == ["user1", "user0"]
    assert "Older events" not in second_page
