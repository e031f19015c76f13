"""Lets the primary or the secondary miss an update before a history's random faults begin."""

from itertools import count

from tests.simulation.engine.history import FEATURE

UPDATE_AT_S = 4.5
"""The triad has formed by then. The candidate is back 2.5 s later."""

# Each update appends one of these lines, with a new number. The clients have no access keys.
LINES = {
    "license.dat": "FEATURE ADD_ON{} acme 1.0 permanent 3 SIGN=0123ABCD\n",
    "acme.opt": f"EXCLUDE {FEATURE} USER leaver{{}}\n",
}


class OutdatedCandidate:
    """Chooses a candidate, a file and a mishap, and checks that the other candidate is master."""

    def __init__(self, history):
        self._history = history
        rng = history.rng
        self.outdated, self.current = rng.sample(history.nodes[:2], 2)
        self._others = self.current, history.nodes[2]
        self._name = rng.choice(list(LINES))
        self._numbers = count()
        for server in history.nodes:
            server.publishes_health = True  # A handover waits for the successor's.
        self._append(history.nodes)
        mishap = rng.choice([self._stop, self._revert, self._cut_power])
        history.world.at(UPDATE_AT_S, mishap)

    def _append(self, servers):
        line = LINES[self._name].format(next(self._numbers))
        for server in servers:
            server.install_file(self._name, server.files.get(self._name, "") + line)

    def _update(self, servers):
        self._append(servers)
        self.current.run_admin_command("reread", force=True)

    def _stop(self):
        world = self._history.world
        self.outdated.stop()
        world.after(1.0, lambda: self._update(self._others))
        world.after(2.0, self.outdated.start)

    def _revert(self):
        world = self._history.world
        earlier = self.outdated.files[self._name]
        self._update(self._history.nodes)
        world.after(1.0, self.outdated.crash)
        world.after(1.0, lambda: self.outdated.install_file(self._name, earlier))
        world.after(2.0, self.outdated.start)

    def _cut_power(self):
        world = self._history.world
        self._update(self._others)
        for server in self._history.nodes:
            world.after(1.0, server.crash)
            world.after(self._history.rng.uniform(1.1, 2.5), server.start)

    def append_everywhere(self):
        """Add an unrelated line on all three servers, if the triad is complete."""
        nodes = self._history.nodes
        states = [server.inspect(server.node.state) for server in nodes if server.is_up]
        if sorted(states) == ["master", "standby", "standby"]:
            self._update(nodes)

    def check_master(self):
        """Check that the update is in force, once the triad has settled."""
        has_stepped_aside = self.current.node.store.handover.stepped_aside_term
        if not (self.current.may_serve or has_stepped_aside):
            detail = f"{self.current.name} is not master, although it has the current {self._name}"
            self._history.checks.fail("outdated master", detail)
