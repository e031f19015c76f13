"""Which changes to the SERVER lines require redirecting the clients."""

from dataclasses import replace

import pytest

from palserver.config.changes.comparison import ConfigSummary
from palserver.config.changes.impact import ClientUsage, assess_change, format_blocked_reason
from palserver.config.files.loader import load_files
from palserver.config.split_brain.startup_gate import PreviousServerGroups, ServerStatus
from tests.support.simulated.server import SimulatedServer

LICENSE_TERMS = "2.0 permanent 3"


@pytest.fixture
def server(tmp_path):
    """A server with three permanent seats of version 2.0, not yet started."""
    with SimulatedServer(tmp_path, LICENSE_TERMS) as server:
        yield server


@pytest.mark.parametrize(
    "old_servers, new_servers, expect_suggestion",
    [
        ("1@a,1@b,1@c", "1@d,1@b,1@c", True),
        ("1@a", "1@d,1@e,1@a", True),
        ("1@a,1@b,1@c", "1@d,1@b,1@e", False),
        ("1@a,1@b,1@c", "1@d,1@e,1@c", False),
        ("1@a", "1@d,1@a,1@e", False),
    ],
)
def test_new_address_warning_suggests_tertiary_role_only_if_it_helps(
    server, old_servers, new_servers, expect_suggestion
):
    """A new license adds a server whose address clients do not know, which causes a warning.

    The tertiary is never master, so the warning may suggest giving the new machine that role, if
    this would avoid redirecting the clients.
    """
    config = ConfigSummary.from_files(load_files(server.settings))
    before = replace(config, servers=old_servers)
    after = replace(config, servers=new_servers)
    impact = assess_change(before, after, ClientUsage(), wall_s=0.0)
    warning = impact.warnings[0]
    assert "redirect --to" in warning
    assert ("make that machine the ter" in warning) == expect_suggestion


@pytest.mark.parametrize("servers, can_relay", [("1@d,1@b,1@c", True), ("1@d,1@e,1@f", False)])
def test_new_address_warning_exempts_clients_that_can_be_relayed(server, servers, can_relay):
    before = replace(ConfigSummary.from_files(load_files(server.settings)), servers="1@a,1@b,1@c")
    after = replace(before, servers=servers)
    impact = assess_change(before, after, ClientUsage(), wall_s=0.0)
    assert ("unless they can be relayed" in impact.warnings[0]) == can_relay


def test_replaced_machine_returning_to_triad_counts_as_new_address(server):
    """Machine a was in an earlier triad, but clients may have dropped it when d replaced it."""
    config = ConfigSummary.from_files(load_files(server.settings))
    old = replace(config, servers="1@b,1@c,1@d")
    new = replace(config, servers="1@a,1@b,1@c")
    usage = ClientUsage(recent_triad=new.servers)
    impact = assess_change(old, new, usage, wall_s=0.0)
    assert "1@a is a new address" in impact.warnings[0]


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
def test_new_primary_or_secondary_address_advises_client_redirect(server, before, after, role):
    """Clients cannot find a master at an unknown address. An empty ``role`` expects no warning."""
    config = ConfigSummary.from_files(load_files(server.settings))
    old = replace(config, servers=before)
    new = replace(config, servers=after)
    impact = assess_change(old, new, ClientUsage(), server.wall_s())
    assert impact.problems == []
    assert len(impact.warnings) == (1 if role else 0)
    for warning in impact.warnings:
        assert f"for the {role}" in warning
        assert f"first: `palclient redirect --to {after}`." in warning


def test_new_standalone_address_causes_warning_without_role(config_dir):
    old = ConfigSummary.from_files(config_dir.load())
    new = replace(old, servers="1@b")
    (warning,) = assess_change(old, new, ClientUsage(), 0.0).warnings
    assert "--to 1@b" in warning
    assert "primary" not in warning


@pytest.mark.parametrize(
    "group, warning_count",
    [("starting", 1), ("idle", 1), ("competing", 1), ("dismissed", 0), ("blocking", 0)],
)
def test_running_previous_server_causes_warning_or_blocks(config_dir, group, warning_count):
    config = ConfigSummary.from_files(config_dir.load())
    servers = PreviousServerGroups(**{group: [ServerStatus(node="1@b", triad=["1@b"])]})
    impact = assess_change(None, config, ClientUsage(), 0.0, servers)
    assert len(impact.warnings) == warning_count
    assert bool(impact.blocked_reason) is (group == "blocking")


def test_blocked_reason_offers_force_only_for_standalone_server():
    standalone = ServerStatus(node="1@b", triad=["1@b"])
    reason = format_blocked_reason([standalone])
    assert "about to" in reason
    assert "--force" in reason
    assert "triad" not in reason

    member = replace(standalone, triad=["1@a", "1@b", "1@c"])
    reason = format_blocked_reason([member, replace(member, node="1@c", master="1@c")])
    assert "triad of 1@b, 1@c still" in reason
    assert "stop that triad" in reason
    assert "--force" not in reason
