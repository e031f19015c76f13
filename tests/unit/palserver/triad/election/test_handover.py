"""The timing of `HandoverPolicy`. The triad simulation tests it with real servers and clients."""

from dataclasses import replace

from palserver.model.timing import HOUR_S
from palserver.triad.election.handover import HandoverPolicy
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.replication.lineage import SeatTableLineage, WriteId

SERVERS = ["primary", "secondary", "tertiary"]
PRIMARY = PublishedServerInfo(
    server="primary", name="", servers=SERVERS, alphabetical=SERVERS, primary_is_master=True
)


def make_cluster(term, *, stranded_term):
    """Return the primary's view of the triad in ``term``.

    The secondary reports a client that cannot reach the master of ``stranded_term`` (0 for none).
    """
    secondary = replace(
        PRIMARY, server="secondary", stranded_clients=["pc1"], stranded_term=stranded_term
    )
    lineage = SeatTableLineage(last_write=WriteId(term=term))
    return ClusterState(local=PRIMARY, other_servers={"secondary": secondary}, lineage=lineage)


def poll_as_master(policy, times, *, term=1, stranded_term=1, can_elect=True):
    """Update the policy at each of ``times``, as the master of ``term``.

    The secondary reports a client that cannot reach the master of ``stranded_term`` (0 for none).
    """
    cluster = make_cluster(term, stranded_term=stranded_term)
    for now in times:
        policy.update(cluster, now, is_master=True, can_elect=can_elect)


def step_aside_and_return(policy, term, started_at):
    """Make the primary give up the master role, and return the time when it is eligible again."""
    # For five seconds, the secondary reports a client that cannot reach the primary.
    poll_as_master(policy, range(started_at, started_at + 5), term=term, stranded_term=term)
    assert policy.stepped_aside_term == term

    # Another client reaches it immediately afterward. Poll as a standby until the wait is over.
    policy.record_contact("pc2", started_at + 5)
    cluster = make_cluster(term + 1, stranded_term=0)
    for now in range(started_at + 5, started_at + 100_000, 10):
        policy.update(cluster, now, is_master=False, can_elect=True)
        if not policy.stepped_aside_term:
            return now
    raise AssertionError("The primary never returned.")


def test_client_that_retries_all_night_causes_at_most_six_handovers():
    """A client cannot reach the primary, which therefore gives up the master role repeatedly.

    It waits longer each time before it returns, so six handovers take more than twelve hours.
    """
    policy = HandoverPolicy()
    now = 0
    for handover in range(6):
        now = step_aside_and_return(policy, 2 * handover + 1, now)
    assert now > 12 * HOUR_S


def test_backoff_is_reset_after_two_quiet_days():
    """After two days without a handover, the primary returns as quickly as after its first one."""
    policy = HandoverPolicy()
    first_delay_s = step_aside_and_return(policy, 1, 0)
    later = int(48 * HOUR_S)
    assert step_aside_and_return(policy, 3, later) == later + first_delay_s


def test_report_that_is_withdrawn_after_stall_is_ignored():
    """The master stalls twice. Each time, the standby reports for 0.3 s that it is unreachable.

    Such brief reports must not make it give up its role.
    """
    policy = HandoverPolicy()
    poll_as_master(policy, [0], stranded_term=0)
    for stall_ends_at in (10, 20):
        # By default, a poll finds the standby's report. With `stranded_term=0`, it finds none.
        poll_as_master(policy, [stall_ends_at])
        poll_as_master(policy, [stall_ends_at + 0.3], stranded_term=0)
    assert not policy.stepped_aside_term


def test_report_about_previous_term_is_ignored():
    """A client that could not reach the previous master is no reason for this one to step aside."""
    policy = HandoverPolicy()
    poll_as_master(policy, range(20), term=2, stranded_term=1)
    assert not policy.stepped_aside_term


def test_master_stays_while_elections_are_blocked():
    """A client cannot reach the master, but no other server could be elected in its place."""
    policy = HandoverPolicy()
    poll_as_master(policy, range(20), can_elect=False)
    assert not policy.stepped_aside_term


def test_master_with_no_step_aside_logs_ignored_clients_once_a_minute(caplog):
    policy = HandoverPolicy()
    policy.is_enabled = False
    poll_as_master(policy, range(100))
    assert not policy.stepped_aside_term
    assert caplog.text.count("pc1") == 2


def test_clients_are_not_logged_as_ignored_before_handover(caplog):
    policy = HandoverPolicy()
    poll_as_master(policy, range(10))
    assert policy.stepped_aside_term
    assert "Ignoring" not in caplog.text
