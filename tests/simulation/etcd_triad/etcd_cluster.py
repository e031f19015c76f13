"""Three members around one `State`, their faults, and the way from a server to them.

Raft is not simulated, only what a client sees of it: no answers while there is no leader, a new
term with extended leases, and a deposed leader that still answers about leases.
"""

import asyncio
from contextlib import suppress
from functools import partial

from palserver.triad.etcd.gateway import TIMEOUT_PREFIX, EtcdError
from tests.simulation.etcd_triad.etcd_state import State

MEMBERS = ("etcd0", "etcd1", "etcd2")
URLS = {f"http://127.0.0.1:{2379 + 2 * number}": name for number, name in enumerate(MEMBERS)}
ELECTION_S = 0.5
REVOKE_S = 0.5
NO_LEADER = "no leader", 14


class Cluster:
    """Each fault is a set of the names of servers, or of members, that it hits.

    Attributes:
        down: Members that refuse connections.
        deposed: Members that are cut off from the others, and still think that they lead.
        unanswered: Servers whose writes happen, but get no answer.
        late_writes: Servers whose writes wait, until `release_writes`.
        late_answers: Servers whose answers take seconds.
        gaps: Servers whose watches lose whole revisions, or single events.
        sender: Whose request is being executed.
    """

    def __init__(self, world):
        self.world = world
        self.state = State(lambda: world.now)
        self.state.on_commit = self._committed
        self.on_write = lambda _sender, _events: None
        self.leader = MEMBERS[0]
        self.down, self.deposed = set(), {}
        self.unanswered, self.late_writes, self.late_answers, self.gaps = set(), set(), set(), set()
        self.sender = ""
        self.watches = []
        self._held_back = []
        self._elections = 0
        world.after(world.rng.random() * REVOKE_S, self._revoke)

    def _revoke(self):
        if self.leader:
            self.state.revoke_ended()
        self.world.after(REVOKE_S, self._revoke)

    def _committed(self, events):
        self.on_write(self.sender, events)
        for watch in self.watches:
            watch.nudge()

    # --- members ---

    def stop(self, member):
        """Kill a member."""
        self.down.add(member)
        self._members_changed()

    def depose(self):
        """Cut the leader off from the other members; return it."""
        member = self.leader
        if member:
            self.deposed[member] = self.state.header(), dict(self.state.leases)
            self._members_changed()
        return member

    def heal(self, *members):
        """Start members, or connect them again."""
        for member in members:
            self.down.discard(member)
            self.deposed.pop(member, None)
        self._members_changed()

    def _members_changed(self):
        voters = [each for each in MEMBERS if each not in self.down and each not in self.deposed]
        if len(voters) < 2 or self.leader not in voters:
            self.leader, self._elections = "", self._elections + 1
            if len(voters) >= 2:
                elect = partial(self._elect, self._elections, self.world.rng.choice(voters))
                self.world.after(ELECTION_S * (1 + self.world.rng.random()), elect)
        for watch in self.watches:
            watch.nudge()

    def _elect(self, election, member):
        if election == self._elections:
            self.leader = member
            self.state.elect(ELECTION_S)
            self.world.record("etcd", f"{member} leads in term {self.state.raft_term}")

    # --- requests ---

    def receive(self, server, ask, reply):
        """Take a request. ``reply`` gets an answer or an EtcdError, or is never called."""
        member = URLS[ask.url]
        is_write = any("request_range" not in each for each in ask.body.get("success", ()))
        if member in self.down:
            reply(EtcdError("connection refused"))
        elif member in self.deposed:
            self._answer_as_deposed(member, ask, reply)
        elif not self.leader:
            # A member that has not noticed yet forwards the request to the leader that is lost.
            if self.world.rng.random() < 0.5:
                reply(EtcdError(*NO_LEADER))
        elif is_write and server in self.late_writes:
            self._held_back.append((server, ask, reply))
        else:
            answer = self._execute(server, ask)
            if server in self.late_answers:
                self.world.after(self.world.rng.random() * 4, partial(reply, answer))
            elif not (is_write and server in self.unanswered):
                reply(answer)

    def release_writes(self, server):
        """Let the writes of a server arrive that were under way, in any order."""
        self.late_writes.discard(server)
        held_back, self._held_back = self._held_back, []
        self.world.rng.shuffle(held_back)
        for each in held_back:
            self.receive(*each)

    def _execute(self, server, ask):
        self.sender = server
        try:
            return self.state.execute(ask.path, ask.body)
        except EtcdError as error:
            return error.with_traceback(None)
        finally:
            self.sender = ""

    def _answer_as_deposed(self, member, ask, reply):
        header, leases = self.deposed[member]
        if lease := leases.get(ask.body.get("ID")):
            if ask.path == "lease/keepalive":
                reply({"header": header, "ID": ask.body["ID"], "TTL": str(lease.ttl_s)})
            elif ask.path == "lease/timetolive":
                left_s = int(lease.ends_at - self.world.now)
                reply({"header": header, "grantedTTL": str(lease.ttl_s), "TTL": str(left_s)})


class Watch:
    """A stream of events, in order. A cut link holds it up."""

    def __init__(self, cluster, server, ask, deliver):
        self._cluster, self._server, self._deliver = cluster, server, deliver
        self._member, self._selected = URLS[ask.url], ask.body["create_request"]
        self._next = self._selected["start_revision"]
        self._is_due = False
        cluster.watches.append(self)
        self.nudge()

    def close(self):
        """Deliver nothing more."""
        with suppress(ValueError):
            self._cluster.watches.remove(self)

    def nudge(self, after_s=0.0):
        """Deliver soon what is new."""
        if not self._is_due:
            self._is_due, world = True, self._cluster.world
            world.after(after_s + world._delay_s(), self._pump)

    def _pump(self):
        cluster, self._is_due = self._cluster, False
        if self not in cluster.watches or self._member in cluster.deposed:
            return
        if cluster.world.is_cut(self._member, self._server):
            self.nudge(0.5)
        elif self._member in cluster.down or not cluster.leader:
            self._end(EtcdError(*NO_LEADER))
        else:
            try:
                revisions = cluster.state.events(self._selected, max(2, self._next))
            except EtcdError:
                self._end({"canceled": True})
                return
            self._next = max(self._next, cluster.state.revision + 1)
            if self._server in cluster.gaps:
                revisions = map(self._with_gap, revisions)
            if events := [event for each in revisions for event in each]:
                self._deliver({"events": events})

    def _with_gap(self, events):
        rng = self._cluster.world.rng
        lost = rng.choice(([], events, events, [rng.choice(events)]))
        return [each for each in events if each not in lost]

    def _end(self, last):
        self.close()
        self._deliver(last)


class VirtualGateway:
    """Takes the place of `Gateway` for a server that runs on ``loop``."""

    def __init__(self, cluster, server, loop):
        self._cluster, self._server, self._loop = cluster, server, loop

    async def post(self, ask):
        """See `Gateway`."""
        cluster, server, loop, member = self._cluster, self._server, self._loop, URLS[ask.url]
        answer, send = loop.create_future(), cluster.world.send

        def settle(result):
            if not answer.done():
                answer.set_result(result)

        def reply(result):
            send(member, server, partial(loop.enter, settle, result))

        if not loop.is_closed():
            send(server, member, partial(cluster.receive, server, ask, reply))
        timer = loop.call_later(ask.timeout_s, settle, None)
        try:
            result = await answer
        finally:
            timer.cancel()
        if isinstance(result, dict):
            return result
        raise result or EtcdError(f"{TIMEOUT_PREFIX} in time")

    async def stream(self, ask):
        """See `Gateway`."""
        results = asyncio.Queue()
        deliver = partial(self._loop.enter, results.put_nowait)
        watch = Watch(self._cluster, self._server, ask, deliver)
        try:
            while isinstance(result := await results.get(), dict):
                yield result
            raise result
        finally:
            watch.close()

    async def close(self):
        """See `Gateway`."""
