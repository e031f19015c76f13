"""Tell a rollback of the servers from a deposed master.

Both look alike at first: a node serves in a term that the client considers over. But a deposed
master is alone, and steps down within seconds. Servers that were reverted to a snapshot agree with
each other, and keep serving. So when a search rejects a master, it also polls the status of all
nodes. The client accepts that master if both of these hold:

1. A majority of the cluster, or its only server, reports that master and its term in two polls at
   least `CONFIRM_S` apart. The polls may belong to different searches.
2. Since the first of those polls began, no node has reported a higher term or served in the same
   term (`RejectedMaster.is_refuted_by`).
"""

from __future__ import annotations

from math import inf

from palclient.core.flow import Answered, Call, Failed
from palclient.core.json_fields import InvalidReplyError
from palclient.core.lease_timing import LONGEST_ATTEMPT_S
from palclient.core.protocol import decode, encode
from palclient.core.status_request import StatusReply, StatusRequest
from palclient.core.topology import Knowledge, RejectedMaster, observe
from palclient.models import ROLES, Role

CONFIRM_S = 10.0
# The shortest interval between two polls of one search.
POLL_S = 1.0


class RollbackPoll:
    """One round of status requests that checks whether the cluster follows a rejected master.

    Attributes:
        open: The calls that have not ended yet, by id.
    """

    def __init__(
        self,
        knowledge: Knowledge,
        master: RejectedMaster,
        *,
        now: float,
        deadline: float,
        first_id: int,
    ) -> None:
        self._knowledge = knowledge
        self.master = master
        self._began = now
        self._agreeing: set[Role] = set()
        # Unknown until the master itself has sent its status.
        self._cluster_size = inf
        self.open: dict[int, Call] = {}
        topology = knowledge.topology
        request = encode(StatusRequest())
        answer_by = min(now + LONGEST_ATTEMPT_S, deadline)
        for node in range(len(topology.nodes)):
            calls = topology.calls(
                node, request, now=now, answer_by=answer_by, first_id=first_id + len(self.open)
            )
            self.open.update((call.id, call) for call in calls)

    def may_repeat(self, now: float) -> bool:
        """Return whether another poll may replace this one."""
        # A node that hangs must not delay the poll that can confirm the rollback.
        can_confirm = self._began < self.master.agreed_at + CONFIRM_S <= now
        return can_confirm or (not self.open and now >= self._began + POLL_S)

    def take(self, event: Answered | Failed) -> None:
        """Count the result of one call, and accept the rollback if that confirms it."""
        call = self.open.pop(event.call_id)
        status = _read_status(event)
        if status is None:
            return
        # Not `learn`: a status names no feature, so a server that is licensed only for another
        # product could raise the client's term with it.
        self._knowledge.drop_refuted(observe(call, status))
        master = self.master
        if status.sender.role is None or not _follows(status, master):
            return
        # By role, since two entries of SERVERNAME can lead to one server.
        self._agreeing.add(status.sender.role)
        if call.node == master.node and status.serves:
            # Not the length of SERVERNAME, which may name only one server of a triad.
            self._cluster_size = len(status.triad) or len(ROLES)
        if 2 * len(self._agreeing) > self._cluster_size:
            master.agreed_at = min(master.agreed_at, event.now)
            # From the first poll's responses to this poll's requests: delays do not count.
            if self._began >= master.agreed_at + CONFIRM_S:
                self._knowledge.accept_rollback(master)


def _read_status(event: Answered | Failed) -> StatusReply | None:
    if isinstance(event, Failed):
        return None
    try:
        reply = decode(StatusRequest(), event)
    except InvalidReplyError:
        return None
    return reply if isinstance(reply, StatusReply) else None


def _follows(status: StatusReply, master: RejectedMaster) -> bool:
    """Return whether a status names the cluster, the term and the role of ``master``."""
    reported = (status.sender.cluster, status.sender.term, status.master)
    return reported == (master.sender.cluster, master.sender.term, master.sender.role)
