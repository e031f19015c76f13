"""Warnings for a triad's status about missing servers, and about seats that may be uncounted.

Seats can be in use without being counted after etcd has lost data, or while a single server grants
the same seats as the triad. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from palserver.model.problems import format_utc
from palserver.model.timing import HOUR_S
from palserver.triad.election.missing_servers import MissingServerProber
from palserver.triad.election.roster import ClusterState
from palserver.triad.replication.lineage import SeatTableMetadata

ALERT_RETENTION_S = 24 * HOUR_S
"""How long the status keeps warning of a past incident, such as a loss of data in etcd."""

_JOIN_ADVICE = "Start it with the license for three and its old state folder."
_START_ADVICE = "Start it: two servers must run."
_REJOIN_ADVICE = (
    "It grants no seat while this triad serves. Put the license for three back there, and restart"
    " it. If that server is to serve alone, run `palserver service --uninstall` on the other"
    " machines."
)


def data_loss_alerts(
    cluster: ClusterState, meta: SeatTableMetadata, wall_s: float
) -> Iterator[str]:
    """Yield warnings for the status that etcd has lost seats, as after a restore from a backup.

    One warning shows while a server writes the seats back to etcd from its local copy. Another
    shows for a day after that. ``meta`` has the time of the writing, and ``wall_s`` is the present
    time.
    """
    if cluster.repair_source:
        yield "etcd lacks seats: it is new or restored. A server is writing its copy."
    if wall_s < meta.repaired_s + ALERT_RETENTION_S:
        yield (
            "etcd was restored from a snapshot, or has lost data. At"
            f" {format_utc(meta.repaired_s)} the seats were brought back from a server's"
            " copy. Seats that were granted while that server was away are not counted."
        )


def explain_blocked_election(
    cluster: ClusterState, names: Mapping[str, str], prober: MissingServerProber
) -> str:
    """Return a message that the triad elects no master because it waits for one of its servers.

    The triad waits in two cases, so that no seat is granted twice. A new triad waits until the
    site's old single server has joined it with its held seats. And any triad waits while one of its
    three machines grants the same seats as a single server.

    The message names that server; ``names`` has the ``port@host`` of each server id. The result is
    empty if the triad waits for no server.
    """
    if not cluster.required_for_bootstrap:
        lone = [names[each] for each in prober.standalone_tracker.servers]
        return "" if cluster.master else explain_standalone_conflict(lone)
    answers = [
        prober.response_summaries[each]
        for each in cluster.required_for_bootstrap
        if each in prober.response_summaries
    ]
    source = " and ".join(answers) or "Another server of the triad has had that answer"
    return (
        f"The new triad waits for {' and '.join(names[each] for each in cluster.required_for_bootstrap)}, which"
        f" has granted seats before. {_JOIN_ADVICE} To give those seats up instead, stop it, and restart"
        f" the other servers. {source}, and no certificate was checked. If that is not your server,"
        " correct the host on its SERVER line or in DNS, and restart the other servers."
    )


def explain_standalone_conflict(names: Sequence[str]) -> str:
    """Say why a triad grants no seat while these machines serve alone; empty if there are none."""
    if not names:
        return ""
    return (
        f"{' and '.join(names)} runs as a single server, and serves the seats of this triad. The"
        f" triad grants none meanwhile, since each would be granted twice. {_JOIN_ADVICE} The triad"
        " then goes on with its held and borrowed seats. If that server is to stay alone, run"
        " `palserver service --uninstall` on the other machines."
    )


def describe_missing_server(server: str, prober: MissingServerProber) -> str:
    """Say why the server with this id is missing from etcd, in words that follow its name."""
    if server in prober.blocked_standalone:
        return "runs with another license, and holds back."
    if server in prober.unrelated:
        return "is down, and an unrelated license server responds at its address."
    return "is down, or cut off from etcd."


def membership_alerts(
    cluster: ClusterState, names: Mapping[str, str], prober: MissingServerProber, wall_s: float
) -> Iterator[str]:
    """Yield warnings about servers of the triad that are down or have never joined it.

    It also warns if a single server grants, or has recently granted, the same seats as the triad.
    ``names`` has the ``port@host`` of each server id.
    """
    if cause := explain_blocked_election(cluster, names, prober):
        yield cause
    for server in cluster.missing_servers if cluster.lineage.last_write.token else ():
        if server in prober.standalone_tracker.servers and not cluster.master:
            continue
        if server in prober.serving_standalone:
            yield f"{names[server]} runs as a single server, so seats are granted twice. {_JOIN_ADVICE}"
        elif server not in cluster.ever_joined:
            yield (
                f"{names[server]} has never joined this triad. If it was a single server before,"
                " its held and borrowed seats are not counted until it joins with its state folder."
            )
        # Until it has been asked, a server that runs with another license would be called down.
        elif prober.has_probed:
            advice = _REJOIN_ADVICE if server in prober.blocked_standalone else _START_ADVICE
            yield f"{names[server]} {describe_missing_server(server, prober)} {advice}"
    if wall_s < (merged_s := cluster.lineage.meta.merged_s) + ALERT_RETENTION_S:
        yield (
            "This triad and an earlier server have granted seats without knowing of each other."
            f" Since {format_utc(merged_s)} all are counted. Where more are in use than licensed,"
            " none is granted until enough are back; see `palclient status`."
        )
