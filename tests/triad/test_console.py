"""The events, the password and the console belong to the whole triad."""

import json
import re

from tests.children import wait_until
from tests.compat.releases import SERVER_RELEASES, TODAY, released
from tests.compat.servers import install, new_triad
from tests.console import Visitor, set_password
from tests.triad.servers import LIMIT_S


def events(node):
    """Return the kinds and users of the events, and what is missing."""
    found = json.loads(node.administer("events", "--json").stdout)
    return [(each["kind"], each["user"]) for each in found["events"]], " ".join(found["missing"])


def seats(node):
    """Return what a visitor without login reads about the seats."""
    return re.sub(r"(< )?\d+ min", "", Visitor(node).read().partition("Seats F")[2])


def test_each_server_shows_the_seats_and_the_events_of_all_masters(triad):
    primary, secondary, tertiary = triad.nodes
    for node in triad.nodes:
        (node.folder / f"{triad.vendor}.opt").write_text("LINGER F 600\n")
    triad.start()
    triad.give_back(triad.take(user="ann", count=3).body["id"])
    triad.take(user="ann")
    triad.take(user="bob", count=2, for_s=3600)
    triad.take(user="cy", queue=True)
    assert "5 of 5 in use · 2 borrowed · 1 queued" in seats(primary)
    wait_until(lambda: seats(tertiary) == seats(primary), "the standby shows the same", LIMIT_S)
    before, missing = events(tertiary)
    assert (("queued", "cy") in before, missing) == (True, "")

    primary.kill()
    assert triad.wait_for_master() is secondary
    assert triad.take(user="dee").status == 409
    found, missing = events(tertiary)
    assert ("denial", "dee") in found
    assert f"The events of {primary.servername} are missing" in missing
    assert f"Primary not heard {primary.servername}" in Visitor(tertiary).read()

    assert primary.servername.encode() in set_password(tertiary).stderr
    admin = Visitor(tertiary)
    assert (admin.log_in().status, Visitor(secondary).log_in().status) == (303, 303)
    assert admin.submit("/console/free", feature="F", user="ann", host="pc7").status == 200
    assert "remove F ann" in admin.read("/console/events")

    triad.start(primary)
    late = Visitor(primary)
    wait_until(lambda: "No password" not in late.read("/console/login"), "it has it", LIMIT_S)
    assert late.log_in().status == 303
    found, missing = events(primary)
    assert (found[: len(before)], missing) == (before, "")
    assert "bob" in late.read("/console/usage")
    earlier = json.loads(tertiary.administer("report", "--json", "--until", "2020-01-01").stdout)
    assert (earlier["users"], earlier["missing"]) == ([], [])
    set_password(secondary, "another password\n")
    assert (late.is_in, admin.is_in) == (False, False)


def test_a_new_standby_has_its_console_beside_released_servers(tmp_path):
    with new_triad(tmp_path, released(SERVER_RELEASES[0])) as triad:
        primary, _, tertiary = triad.nodes
        install(TODAY, tertiary)
        assert triad.start() is primary
        held = triad.take(user="ann").body["id"]
        wait_until(lambda: "ann" in seats(tertiary), "the standby shows ann", LIMIT_S)
        assert b"older palserver" in set_password(tertiary).stderr
        admin = Visitor(tertiary)
        admin.log_in()
        assert "It runs an older palserver" in admin.read("/console/events")
        assert "ann" in admin.read("/console/usage")
        earlier = admin.read("/console/usage", until="2020-01-01", since="2020-01-01")
        assert ("ann" in earlier, "a server runs an older palserver" in earlier) == (False, True)
        assert admin.submit("/console/free", feature="F", user="ann", host="pc7").status == 200
        assert not triad.renews(held)
        triad.write_license(F="permanent 9", G="permanent 1")
        assert "F: 9 seats" in admin.read("/console/reread")
        assert triad.pool()["total"] == 4
        assert admin.submit("/console/reread").status == 200
        assert triad.pool()["total"] == 9
