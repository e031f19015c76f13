"""A start warns of all that a reread of the same files would refuse, or warn of."""

import json
from dataclasses import replace

import pytest
import trustme

from palclient import ConfigError
from palserver import cli
from palserver.cli import check
from palserver.config.changes.comparison import ConfigSummary
from palserver.config.changes.config_history import ConfigHistory
from palserver.config.changes.impact import ClientUsage, assess_change
from palserver.config.files.loader import load_files
from palserver.config.split_brain.startup_gate import PreviousServerGroups
from tests.support.simulated.configured_server import (
    _other_servers_unreachable,  # noqa: F401 - a fixture
)
from tests.support.simulated.server import DAY_S, SimulatedServer

LINE = "2.0 permanent 3"


@pytest.fixture
def site(tmp_path):
    with SimulatedServer(tmp_path, LINE) as site:
        yield site


def restart(site):
    site.stop()
    site.start()


def edit(site, old, new):
    site.license.write_text(site.license.read_text().replace(old, new))


def reread(site, **flags):
    return site.run(site.admin.reread(**flags))


@pytest.mark.parametrize(
    "old, new, words",
    [
        ("INCREMENT F", "INCREMENT G", "would lose F: the new files do not license it"),
        (" 2.0 ", " 1.0 ", "would lose F: the new files contain no valid license for version 2.0"),
        ("permanent", "1-jan-2020", "F would become unavailable: the new license has expired"),
    ],
)
def test_what_a_reread_refuses_is_served_with_a_lasting_warning(site, old, new, words):
    site.start().checkout("a", version="2.0")
    edit(site, old, new)
    with pytest.raises(ConfigError, match=words):
        reread(site)
    for _ in range(2):
        restart(site)
        assert words in " ".join(site.warnings("files"))
        assert "ann" not in " ".join(site.warnings("files"))
        site.advance(2 * DAY_S)
    assert "rejected this change: ann@pc would lose F" in site.read_debug_log()
    assert "Changed since the last run: F: from 3 seats" in site.read_debug_log()
    assert words in " ".join(reread(site)["warnings"])
    assert words not in " ".join(reread(site, force=True)["warnings"])
    restart(site)
    assert site.warnings("files") == []


@pytest.mark.parametrize("how", [restart, reread])
def test_the_old_files_end_the_warning(site, how):
    site.start().checkout("a", version="2.0")
    edit(site, " 2.0 ", " 1.0 ")
    restart(site)
    edit(site, " 1.0 ", " 2.0 ")
    how(site)
    assert site.warnings("files") == []


def test_the_holders_count_also_after_a_crash(site):
    site.start().checkout("a", version="2.0")
    site.admin.change_warnings.on_shutdown = lambda: None
    edit(site, " 2.0 ", " 1.0 ")
    restart(site)
    assert "would lose F" in site.warnings("files")[0]


def test_so_do_those_that_have_lost_their_seats_before_the_server_looks(site):
    site.start().checkout("a", version="2.0")
    site.stop()
    for path in site.settings.state_dir.glob("seats.*"):
        path.unlink()
    edit(site, " 2.0 ", " 1.0 ")
    assert "would lose F" in site.start().warnings("files")[0]


def test_what_a_reread_accepts_without_a_word_gets_no_warning(site):
    site.start()
    edit(site, "INCREMENT F", "INCREMENT G")
    assert reread(site, preview=True)["problems"] == []
    restart(site)
    assert site.warnings("files") == []


def test_a_start_compares_with_the_last_reread(site):
    site.start().checkout("a", version="2.0")
    edit(site, " 2.0 ", " 3.0 ")
    reread(site)
    site.checkout("b", version="3.0")
    edit(site, " 3.0 ", " 2.0 ")
    restart(site)
    assert "no valid license for version 3.0" in site.warnings("files")[0]


def test_new_rules_that_deny_a_holder_are_warned_of(site):
    site.start().checkout("a")
    site.options.write_text("EXCLUDE F USER ann\n")
    for _ in range(2):
        restart(site)
        assert "1 current holder of F would be denied" in site.warnings("options")[0]
    reread(site, force=True)
    restart(site)
    assert site.warnings("options") == []


def test_fewer_seats_are_warned_of_until_enough_are_back(site):
    assert [site.start().checkout("a"), site.checkout("b"), site.checkout("c")] == [201] * 3
    site.write_license("2.0 permanent 2")
    restart(site)
    assert "1 current holder of F would be denied" in site.warnings("options")[0]
    site.checkin("a")
    site.run(site.admin.refresh_warnings())
    assert site.warnings("options") == []


def test_check_says_it_while_the_server_is_stopped(site, capsys):
    """It exits with 0, since the start would serve."""
    site.start().checkout("a", version="2.0")
    site.stop()
    edit(site, " 2.0 ", " 1.0 ")
    flags = "--license", str(site.license), "--state-dir", str(site.settings.state_dir)
    capsys.readouterr()
    assert cli.main(["check", *flags]) == 0
    said = capsys.readouterr()
    assert "Would change: F: from 3 seats (version 2.0" in said.out
    assert "Applications would lose F" in said.err


@pytest.mark.parametrize("damage", ["", "[]", {"pools": {"F": [["a", 1, None, None]]}}])
def test_a_damaged_note_does_not_stop_the_start(site, damage):
    site.start().stop()
    path = site.settings.state_dir / "served.json"
    if isinstance(damage, dict):
        stored = json.loads(path.read_text())
        stored["last"]["served"] |= damage
        damage = json.dumps(stored)
    path.write_text(damage)
    assert site.start().checkout("a") == 201
    assert site.warnings("files") == []


@pytest.mark.usefixtures("_other_servers_unreachable")
@pytest.mark.parametrize("how", [restart, reread])
def test_a_new_name_is_warned_of_for_a_day(site, how):
    site.start()
    edit(site, "27000", "27001")
    how(site)
    restart(site)
    assert "redirect --to 27001@127.0.0.1" in site.warnings("files")[0]
    site.advance(DAY_S)
    site.run(site.admin.refresh_warnings())
    assert site.warnings("files") == []


def test_a_new_name_that_was_only_reread_leaves_no_trace(site):
    site.start()
    edit(site, "27000", "27001")
    assert "redirect --to 27001@127.0.0.1" in " ".join(reread(site)["warnings"])
    assert "is a new address" not in " ".join(site.warnings("files"))
    edit(site, "27001", "27000")
    restart(site)
    assert site.warnings("files") == []
    assert site.admin.previous_servers.history.former == {}


@pytest.mark.usefixtures("_other_servers_unreachable")
def test_the_way_back_to_the_old_name_is_not_warned_of(site):
    site.start()
    for ports in ("27000", "27001"), ("27001", "27000"):
        edit(site, *ports)
        restart(site)
    assert site.warnings("files") == []


def pretend_it_has_served_in(site, servers):
    """Make the stopped server's folder one that has last served with these SERVER lines."""
    site.start().stop()
    path = site.settings.state_dir / "served.json"
    stored = json.loads(path.read_text())
    stored["last"]["served"]["servers"] = servers
    path.write_text(json.dumps(stored))


@pytest.mark.parametrize(
    "alone_s, primary, is_new", [(0, "1@a", False), (0, "1@d", True), (DAY_S, "1@a", True)]
)
def test_the_names_of_a_triad_are_not_new_to_a_member_that_has_just_served_alone(
    site, alone_s, primary, is_new
):
    """After a day, the clients may have been redirected to the one server."""
    pretend_it_has_served_in(site, "1@a,27000@127.0.0.1,1@c")
    site.start()
    site.advance(alone_s)
    restart(site)
    single = site.admin.file_monitor.active_config
    triad = replace(single, servers=f"{primary},27000@127.0.0.1,1@c")
    judged = site.run(site.admin._assess_reread(site.admin.file_monitor.plan, triad))
    assert any("is a new address" in each for each in judged.warnings) is is_new
    site.stop()
    memory = ConfigHistory(site.settings.state_dir)
    start = memory.last._replace(until_s=site.wall_s())
    assert bool(memory.alerts(start, triad, site.settings, site.wall_s())) is is_new
    memory.record(start, triad, ClientUsage(), site.wall_s())
    memory = ConfigHistory(site.settings.state_dir)
    assert bool(memory.alerts(None, triad, site.settings, site.wall_s())) is is_new


@pytest.mark.usefixtures("_other_servers_unreachable")
@pytest.mark.parametrize("first, is_new", [("a", False), ("d", True)])
def test_check_knows_those_names_while_the_server_is_stopped(site, monkeypatch, first, is_new):
    pretend_it_has_served_in(site, "1@a,27000@127.0.0.1,1@c")
    site.start().stop()
    monkeypatch.setattr("palserver.clock.wall_s", site.wall_s)
    edit(site, "SERVER 127", f"SERVER {first} 0200DEADBEE1 1\nSERVER 127")
    edit(site, "VENDOR", "SERVER c 0200DEADBEE3 1\nVENDOR")
    judged, standing = check._assess_startup(load_files(site.settings), site.settings)
    assert len(judged.warnings) == is_new
    assert len(standing) == is_new


def test_nor_to_a_member_that_has_only_held_back(site):
    pretend_it_has_served_in(site, servers := "1@a,27000@127.0.0.1,1@c")
    memory = ConfigHistory(site.settings.state_dir)
    assert memory.recent_triad(site.wall_s() + 400 * DAY_S) == servers


@pytest.mark.parametrize(
    "old, new, helps",
    [
        ("1@a,1@b,1@c", "1@d,1@b,1@c", True),
        ("1@a", "1@d,1@e,1@a", True),
        ("1@a,1@b,1@c", "1@d,1@b,1@e", False),
        ("1@a,1@b,1@c", "1@d,1@e,1@c", False),
        ("1@a", "1@d,1@a,1@e", False),
    ],
)
def test_the_place_of_the_tertiary_is_advised_only_where_it_helps(site, old, new, helps):
    served = ConfigSummary.from_files(load_files(site.settings))
    before, after = (replace(served, servers=each) for each in (old, new))
    warning = assess_change(before, after, ClientUsage(), PreviousServerGroups(), 0.0).warnings[0]
    assert "redirect --to" in warning
    assert ("make that machine the ter" in warning) == helps


def test_the_name_of_a_replaced_machine_is_new_again(site):
    served = ConfigSummary.from_files(load_files(site.settings))
    old, new = (replace(served, servers=each) for each in ("1@b,1@c,1@d", "1@a,1@b,1@c"))
    use = ClientUsage(recent_triad=new.servers)
    assert (
        "1@a is a new address"
        in assess_change(old, new, use, PreviousServerGroups(), 0.0).warnings[0]
    )


@pytest.mark.parametrize(
    "before, after, role",
    [
        ("1@a,1@b,1@c", "1@d,1@b,1@c", "primary"),
        ("1@a,1@b,1@c", "1@a,1@d,1@c", "secondary"),
        ("1@a,1@b,1@c", "2@a,1@b,1@c", "primary"),
        ("1@a", "1@b,1@a,1@c", "primary"),
        ("1@a,1@b,1@c", "1@b,1@c,1@d", ""),
        ("1@a,1@b,1@c", "@A,1@b.example.com,1@c", ""),
        ("1@a", "1@a,1@b,1@c", ""),
        ("1@a,1@b,1@c", "1@b", ""),
    ],
)
def test_a_new_name_that_can_be_master_needs_a_redirect_first(site, before, after, role):
    served = ConfigSummary.from_files(load_files(site.settings))
    old, new = (replace(served, servers=each) for each in (before, after))
    judged = assess_change(old, new, ClientUsage(), PreviousServerGroups(), site.wall_s())
    assert judged.problems == []
    assert len(judged.warnings) == bool(role)
    for warning in judged.warnings:
        assert f"for the {role}" in warning
        assert f"first: `palclient redirect --to {after}`." in warning


@pytest.mark.parametrize(
    "before, after, has_plain_clients, words",
    [
        ("plain", "tls", False, "Clients without TLS can no longer"),
        ("both", "tls", True, "Clients without TLS can no longer"),
        ("tls", "plain", False, "Clients with TLS=yes cannot connect"),
        ("both", "tls", False, ""),
        ("plain", "both", False, ""),
    ],
)
def test_a_start_that_locks_clients_out_by_tls_warns(site, before, after, has_plain_clients, words):
    pem = site.license.with_name("tls.pem")
    trustme.CA().issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    site.true_time_s = (
        load_files(replace(site.settings, tls_cert=pem)).certificate_until_s - 99 * DAY_S
    )
    for mode in before, after:
        site.stop()
        cert = None if mode == "plain" else pem
        site.settings = replace(site.settings, tls_cert=cert, allow_plain=mode == "both")
        site.start()
        if has_plain_clients:
            site.node.plaintext_clients.add("connection", "192.0.2.7")
    assert [words in each for each in site.warnings("files")] == [True] * bool(words)
