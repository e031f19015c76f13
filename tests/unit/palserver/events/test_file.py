"""The event database's size limit and user search."""

import pytest

from palserver.events import file
from palserver.events.event import AuditEvent, EventQuery


def test_flood_of_checkins_does_not_evict_more_important_events(tmp_path, monkeypatch):
    """At its size limit, the database drops the oldest checkouts and check-ins ("return") first."""
    monkeypatch.setattr(file, "MAX_DATABASE_BYTES", 300_000)
    database = file.EventDatabase(tmp_path)
    database.add(
        [
            AuditEvent(index, kind)
            for index, kind in enumerate(["loan", "remove", "denial", "checkout"])
        ]
    )
    # Follow these four events with 40,000 check-ins, far more than the database can hold.
    for start in range(10, 40_010, 1000):
        database.add([AuditEvent(start + index, "return", "F", "u" * 60) for index in range(1000)])
    # The files stay bounded. While the database is open, they include SQLite's temporary ones.
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 1_200_000

    database.close()
    assert database.path.stat().st_size < 330_000

    newest_first = file.read_events(tmp_path, EventQuery(limit=50_000))
    # The latest check-ins remain. Of the first four events, only the checkout was dropped.
    assert newest_first[0]["at_us"] == 40_009
    assert len(newest_first) > 2000
    assert [event["kind"] for event in newest_first[-4:]] == ["return", "denial", "remove", "loan"]


@pytest.mark.parametrize(
    "query, user",
    [
        ("ann@PC7", "ann"),
        ("ann@corp.example", "ann@corp.example"),
        ("özil", "Özil"),
        ("ИВАН", "иван"),
        ("svc_cad_2", "svc_cad 2"),
        ("山田_太郎", "山田\u3000太郎"),
        ("a\u200eb", "a\u200eb"),
        ("[a]*?^", "[a]*?^"),
        ("Weiß", "Weiß"),
        ("w" * 250, "w" * 250),
    ],
)
def test_user_query_matches_name_variants_but_not_similar_users(tmp_path, query, user):
    """A query may differ in case, include the host, or have "_" for a space, as in the log."""
    database = file.EventDatabase(tmp_path)
    users = [user, "anne", "a", "ax?^", "Weis", "svc-cad-2", "w" * 251]
    database.add(
        [AuditEvent(index, "checkout", "F", name, "pc7") for index, name in enumerate(users)]
    )
    database.close()
    assert [event["user"] for event in file.read_events(tmp_path, EventQuery(user=query))] == [user]
    # An oversized, unencodable query must not raise an error.
    assert file.read_events(tmp_path, EventQuery(user="\udcff\0" * 30_000)) == []
