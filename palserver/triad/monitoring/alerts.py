"""Status warnings about missing servers and uncounted seats. No I/O.

Seats can be in use but uncounted after etcd has lost data, or while a standalone server grants the
same seats as the triad.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from palserver.model.problems import format_utc
from palserver.model.timing import HOUR_S
from palserver.triad.election.missing_servers import MissingServerProber
from palserver.triad.election.roster import ClusterState
from palserver.triad.replication.lineage import SeatTableMetadata

ALERT_RETENTION_S = 24 * HOUR_S
"""How long the status keeps reporting a past incident, such as data loss in etcd."""

_JOIN_ADVICE = "Start that server with the triad license and its existing state directory."
_START_ADVICE = "Start that server. At least two servers must be running."
_REJOIN_ADVICE = (
    "That server will not grant seats while this triad is serving. Reinstall the triad license on"
    " it and restart it. To run it standalone instead, run `palserver service --uninstall` on the"
    " other machines."
)


def data_loss_alerts(
    cluster: ClusterState, meta: SeatTableMetadata, wall_s: float
) -> Iterator[str]:
    """Yield warnings while lost etcd data is being recovered, and for a day afterward."""
    if cluster.repair_source:
        yield "etcd is new or was restored. A server is recovering the seats from its local copy."
    if wall_s < meta.repaired_s + ALERT_RETENTION_S:
        yield (
            "etcd was restored from a snapshot or has lost data. The seats were recovered from a"
            f" server's local copy at {format_utc(meta.repaired_s)}. Seats granted while that"
            " server was offline are not counted."
        )


def explain_blocked_election(
    cluster: ClusterState, names: Mapping[str, str], prober: MissingServerProber
) -> str:
    """Explain which server is blocking the election, or return an empty string if none is.

    To avoid granting seats twice, a new triad waits for the original standalone server to join, and
    any triad waits while one of its machines is serving standalone. ``names`` maps server IDs to
    ``port@host``.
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
    """Explain that the named standalone servers block the triad. Empty if there are none."""
    if not names:
        return ""
    return (
        f"{' and '.join(names)} is running as a single server with this triad's seats. The triad"
        f" is suspended to avoid granting them twice. {_JOIN_ADVICE} The triad will then resume and"
        " keep its held and borrowed seats. To keep that server standalone, run"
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
    """Yield status warnings about missing servers, and about current or recent split-brain.

    ``names`` maps server IDs to ``port@host``.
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
