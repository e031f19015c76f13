"""What a server says about a list of named users that is empty or too long."""

import re

import pytest

from palclient import cli
from palclient.errors import ConfigError
from tests.support.simulated.server import DAY_S, SimulatedServer

THREE_NAMED = "1.0 permanent 3 USER_BASED"
TEAM = "GROUP team ann bob chen\nINCLUDE F GROUP team\n"
TOO_MANY = "The options file lists 3 named users of F, but the limit is 2."
NOBODY = "The options file lists no named users of F."


@pytest.fixture
def server(tmp_path):
    """A server with three named users, which has not started."""
    with SimulatedServer(tmp_path, THREE_NAMED, ttl_s=100 * DAY_S) as server:
        server.options.write_text(TEAM)
        yield server


def reread(server, **options):
    """Reread the files, and return everything that the command prints as a warning."""
    report = server.run(server.admin.reread(**options))
    return "\n".join([*report["problems"], *report["warnings"]])


def list_admitted(server, version="1.0"):
    users = "ann", "bob", "chen", "dee"
    return [user for user in users if server.checkout(user, user, version) == 201]


def lint(server, capsys, day="2030-03-01"):
    cli.main(["license", "lint", str(server.license), "--on", day])
    return "".join(capsys.readouterr())


def test_list_that_fits_causes_no_warning(server, capsys):
    assert "named users" not in reread(server.start()) + lint(server, capsys)
    assert server.warnings("options") == []


@pytest.mark.parametrize(
    "rules, cause",
    [
        (f"INCLUDE F USER dee\n{TEAM}", "Left out: chen."),
        ("INCLUDE F USER *", NOBODY),
        ("INCLUDEALL USER ann", NOBODY),
    ],
)
def test_edit_that_leaves_users_out_needs_force_and_warns_once(server, capsys, rules, cause):
    server.start().options.write_text(rules)
    assert cause in lint(server, capsys)
    with pytest.raises(ConfigError, match=cause):
        reread(server)
    assert server.checkout("a", "chen") == 201
    server.checkin("a")

    output = reread(server, force=True)
    assert output.count(cause) == output.count("named users of F") == 1
    assert server.checkout("b", "chen") == "not-included"
    [warning] = server.warnings("options")
    assert "named users of F" in warning
    assert "chen" not in warning  # Any client can read the status.


def test_smaller_license_needs_no_force_and_only_last_name_loses_access(server):
    assert list_admitted(server.start()) == ["ann", "bob", "chen"]
    server.checkin("bob")
    server.write_license("1.0 permanent 2 USER_BASED")
    output = reread(server)
    assert output.count(TOO_MANY) == 1
    assert "Left out: chen." in output
    assert "chen" in output.replace("Left out: chen.", "")  # As a holder who will be denied.
    assert "`palserver remove --force`" in output
    assert TOO_MANY in server.warnings("options")
    server.checkin("chen")
    assert server.checkout("a", "bob") == 201
    assert server.checkout("b", "chen") == "not-included"


def test_overlong_list_blocks_only_edits_that_leave_out_someone_else(server):
    server.write_license("1.0 permanent 2 USER_BASED", "1.0 1-mar-2030 1 USER_BASED")
    server.start().advance(DAY_S)
    assert server.warnings("options") == [TOO_MANY]
    server.options.write_text(f"TIMEOUTALL 900\n{TEAM}")
    reread(server)
    server.options.write_text("INCLUDE F USER chen,ann,bob")
    with pytest.raises(ConfigError, match="Left out: bob"):
        reread(server)


def test_server_starts_with_overlong_list(server):
    server.start().stop()
    server.options.write_text(f"{TEAM}INCLUDE F USER dee")
    assert list_admitted(server.start()) == ["ann", "bob", "chen"]
    assert "Left out: dee." in server.read_debug_log()


def test_first_named_order_needs_no_force_and_admits_nobody_without_options_file(server, capsys):
    server.options.unlink()
    server.write_license("1.0 permanent 3")
    server.start().write_license(THREE_NAMED)
    assert reread(server).count(NOBODY) == 1
    assert NOBODY in lint(server, capsys)
    assert server.warnings("options") == [NOBODY]
    server.stop()
    assert list_admitted(server.start()) == []


@pytest.mark.parametrize("rules, problem", [(TEAM, TOO_MANY), (None, NOBODY)])
def test_waiting_order_is_checked_before_it_starts(server, capsys, rules, problem):
    server.options.write_text(rules) if rules else server.options.unlink()
    server.write_license("1.0 31-may-2030 3")
    server.start().write_license("1.0 31-may-2030 3", "1.0 permanent 2 USER_BASED START=1-jun-2030")
    warning = f"{problem[:-1]} for the order that starts on 2030-06-01."
    assert warning in reread(server)
    assert warning in lint(server, capsys)
    assert server.warnings("options") == []  # Until it is within --warn-days.
    server.advance(85 * DAY_S)
    assert server.warnings("options") == [warning]
    assert server.checkout("a", "chen") == 201
    server.advance(7 * DAY_S)
    assert server.checkout("b", "chen") == "not-included"


@pytest.mark.parametrize("rules, problem", [(TEAM, TOO_MANY), (None, NOBODY)])
def test_order_that_is_only_on_disk_is_checked_before_it_starts(server, rules, problem):
    server.options.write_text(rules) if rules else server.options.unlink()
    server.write_license("1.0 1-mar-2030 3")
    server.start().write_license("1.0 1-mar-2030 3", "1.0 permanent 2 USER_BASED START=2-mar-2030")
    warning = f"{problem[:-1]} for the order that starts on 2030-03-02."
    server.run(server.admin.refresh_warnings())
    assert server.warnings("options") == [warning]
    reread(server)
    assert server.warnings("options") == [warning]


def test_edit_that_is_only_on_disk_is_not_reported_as_being_in_force(server):
    server.start().options.write_text("INCLUDE F USER *")
    server.run(server.admin.refresh_warnings())
    assert server.warnings("options") == []
    assert NOBODY in server.warnings("files")[0]


def test_limit_that_is_only_on_disk_is_not_reported_as_being_in_force(server):
    """An administrator would remove a name that still has a seat."""
    server.start().write_license("1.0 permanent 2 USER_BASED")
    server.run(server.admin.refresh_warnings())
    assert list_admitted(server) == ["ann", "bob", "chen"]
    assert server.warnings("options") == [f"With the license files on disk: {TOO_MANY}"]
    reread(server)
    assert TOO_MANY in server.warnings("options")


def test_waiting_renewal_does_not_hide_todays_omission(server):
    server.write_license(
        "1.0 31-may-2030 3 USER_BASED", "1.0 permanent 2 USER_BASED START=1-jun-2030"
    )
    server.start().options.write_text(f"INCLUDE F USER dee\n{TEAM}")
    with pytest.raises(ConfigError, match="4 named users of F, but the limit is 3"):
        reread(server)


@pytest.mark.parametrize("feature", ["F", "F:VERSION=1.0"])
def test_list_does_not_hold_up_automatic_renewal(server, feature):
    server.write_license("1.0 1-mar-2030 3 USER_BASED")
    server.options.write_text(TEAM.replace("F", feature))
    server.start().write_license("2.0 1-mar-2031 2 USER_BASED")
    for seconds in (0, 60, DAY_S, 60):
        server.advance(seconds)
        server.run(server.admin.renewal.poll())
    assert list_admitted(server, "2.0") == ["ann", "bob"]
    assert TOO_MANY in server.warnings("options")


def test_mix_is_explained_and_named_line_is_served_once_floating_one_expires(server):
    server.write_license(THREE_NAMED, "1.0 1-mar-2030 1")
    assert "not served while F has floating seats" in reread(server.start())
    assert list_admitted(server) == ["ann"]
    server.advance(2 * DAY_S)
    assert server.checkout("a", "chen") == 201


def test_excluded_name_is_not_counted(server, capsys):
    server.start().options.write_text(f"INCLUDE F USER leo\n{TEAM}EXCLUDEALL USER leo")
    assert "named users" not in reread(server) + lint(server, capsys)
    assert list_admitted(server) == ["ann", "bob", "chen"]


def test_qualifier_for_named_seats_ignores_case(server):
    server.start().options.write_text("include f:user_based=any user ann,bob,chen")
    assert server.options.name not in reread(server)
    assert list_admitted(server) == ["ann", "bob", "chen"]


def test_advice_restricts_only_named_seats(server, capsys):
    server.options.write_text("")
    assert "`INCLUDE F:USER_BASED=ANY USER name`" in lint(server, capsys)


@pytest.mark.parametrize("is_reread", [True, False])
@pytest.mark.parametrize("kinds", [("10", "2 USER_BASED"), ("2 USER_BASED", "10")])
def test_change_of_kind_needs_nobody_at_midnight(server, capsys, kinds, is_reread):
    """The renewal is either installed early, or left on disk for the automatic renewal."""
    admitted = {"10": ["ann", "bob", "chen", "dee"], "2 USER_BASED": ["ann", "bob"]}
    current = f"1.0 1-mar-2030 {kinds[0]}"
    server.write_license(current)
    server.options.write_text("")
    server.start().options.write_text("GROUP team ann bob\nINCLUDE F:USER_BASED=ANY GROUP team")
    output = reread(server)
    server.write_license(current, f"1.0 1-mar-2031 {kinds[1]} START=2-mar-2030")
    capsys.readouterr()  # Discard the server's log.
    output += lint(server, capsys) + (reread(server) if is_reread else "")
    assert server.options.name not in output
    assert list_admitted(server) == admitted[kinds[0]]
    for user in admitted[kinds[0]]:
        server.checkin(user)

    for seconds in (0, 60, DAY_S, 60):
        server.advance(seconds)
        server.run(server.admin.renewal.poll())
    users = [user for user in admitted["10"] if server.checkout(f"{user}2", user) == 201]
    assert users == admitted[kinds[1]]
    assert server.options.name not in reread(server)
    assert server.warnings("options") == []


@pytest.mark.parametrize(
    "kind, current, terms, limit",
    [
        ("INCREMENT", "permanent 1 USER_BASED", "", None),
        ("FEATURE", "permanent 1 USER_BASED", "", 2),
        ("INCREMENT", "31-may-2030 1 USER_BASED", "", 2),
        ("INCREMENT", "permanent 1 USER_BASED", "SUPERSEDE", 2),
        ("INCREMENT", "permanent 1 USER_BASED PLATFORMS=x64", "", 2),
        ("FEATURE", "permanent 1", "", None),
    ],
    ids=["added", "overlapping", "expired", "superseded", "unserved", "floating"],
)
def test_waiting_order_is_counted_with_lines_of_its_first_day(
    server, capsys, *, kind, current, terms, limit
):
    server.write_license(f"1.0 {current}", f"1.0 permanent 2 USER_BASED START=1-jun-2030 {terms}")
    server.license.write_text(server.license.read_text().replace("INCREMENT", kind))
    output = lint(server, capsys)
    limits = re.findall(r"the limit is (\d+) for the order that starts", output)
    assert limits == ([str(limit)] if limit else [])


def test_warning_about_missing_list_names_options_file(server, capsys):
    server.options.unlink()
    for output in (lint(server, capsys), reread(server.start())):
        assert re.search(rf"{re.escape(server.options.name)}, line 1\b.*{NOBODY}", output)
