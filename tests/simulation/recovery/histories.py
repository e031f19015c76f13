"""Draw the history of a seed, and shrink a history that fails.

A history is a list of steps. A step is a tuple: the name of a method of `ChangingSite` or of
`Program`, and its arguments. Each step is valid after any other, so any step can be left out.
"""

from random import Random

from tests.simulation.recovery.changing_site import LICENSES, RANKS, SERVERS, STRANGERS
from tests.simulation.recovery.program import CALLS, KINDS

OPTIONS = {"keys": 0.6, "named": 0.4, "trial": 0.3, "local": 0.2}
NEED_KEYS = {"trial", "local"}


def draw_history(seed):
    """Return the steps of a seed: a site, a program that starts there, changes, a comparison."""
    draw = _Draw(Random(seed))
    rng = draw.rng
    steps = [("certify", each, "a", True) for each in SERVERS] * (rng.random() < 0.4)
    steps += [("sell", 0, rng.choice(list(LICENSES)))] * (rng.random() < 0.3)
    steps += [("redirect", "site", 0), *draw.some(rng.choice([0, 0, 0, 1, 2]), draw.change)]
    steps += [("call", client, "checkout") for client in draw.clients if rng.random() < 0.9]
    steps += [draw.hold() for _ in range(rng.randrange(5))]
    for _ in range(rng.choice([1, 1, 2, 2, 3, 5])):
        # Chosen by the seed, so that the seeds which once found faults keep their histories.
        steps += draw.rollback() if seed % 7 == 4 else []
        steps += draw.some(rng.randrange(3), draw.use) + draw.change()
    if rng.random() < 0.7:
        steps += [*draw.some(rng.randrange(2), draw.use), ("mend", draw.server)]
    steps.append(("compare", rng.randrange(1000)))
    return [("add_dead_names",)] * (rng.random() < 0.25) + steps


def draw_dialog_history(seed):
    """Return a history in which a fault keeps the license dialog open while the site changes."""
    draw = _Draw(Random(seed))
    pick = draw.rng.choice
    spoiled = [("spoil", rank, pick(["gone", "empty", "invalid"])) for rank in ("top", "named")]
    of_server = [("stop", 0), ("sell", 0, "ended"), ("demand_key", 0, 1, False)]
    steps = [("redirect", "site", 0), *pick([spoiled, [pick(of_server)]])]
    for client in draw.clients:
        # A trial would close the dialog immediately.
        options = [each for each in client.split()[1:] if each != "trial"]
        steps.append(("acquire", " ".join(["checkout", *options])))
    for _ in range(pick([0, 1, 2, 4])):
        steps += draw.change() + draw.use()
    return [*steps, ("mend", draw.server), ("compare", seed)]


class _Draw:
    """Draws steps, most of them for ``server``, to which the site was last redirected."""

    def __init__(self, rng):
        self.rng, self.server = rng, 0
        self.clients = [self._client() for _ in range(rng.choice([1, 2, 2, 3]))]

    def some(self, count, draw):
        return [step for _ in range(count) for step in draw()]

    def _client(self):
        options = [name for name, share in OPTIONS.items() if self.rng.random() < share]
        usable = [name for name in options if "keys" in options or name not in NEED_KEYS]
        return " ".join([self.rng.choice(KINDS), *usable])

    def hold(self):
        pick = self.rng.choice
        return "hold", pick(self.clients), pick("FM"), pick(["auto"] * 7 + ["never"])

    def use(self):
        pick, lease = self.rng.choice, self.rng.randrange(4)
        uses = [
            self.hold(),
            ("call", pick(self.clients), pick(CALLS)),
            (pick(["borrow", "borrow", "refresh", "checkin"]), lease),
            ("wait", pick([1, 5, 12])),
            ("wait", pick([25, 70])),
        ]
        return [pick(uses)]

    def rollback(self):
        own = self.server
        update = self.rng.choice([[("restore_backup", own)], [("start", own)] * 2])
        calls = [("call", client, "checkout") for client in self.clients]
        return [("snapshot", own), *update, *calls, *self.some(2, self.use), ("revert", own)]

    def change(self):
        pick, own = self.rng.choice, self.server
        other = pick([each for each in SERVERS if each != own])
        server, stranger = pick([own, own, own, other]), pick(STRANGERS)
        tells = self.rng.random() < 0.8
        fate = pick([[("stop", own)], [("stop", own)], [("sell", own, "ended")], []])
        bought = pick([[], [("sell", other, pick(["no module", *LICENSES]))]])
        redirect = [*bought, ("redirect", pick(["top", "top", *RANKS]), other), *fate]
        changes = [
            redirect,
            redirect,
            redirect,
            [("start", other), ("point", own, other), *fate],
            [("point", server, pick([stranger, stranger, "foreign", "nowhere"])), *self.use()],
            [("point", own, stranger), ("start", own), *self.use(), ("point", own, own)],
            [("occupy", server, stranger), *self.use(), ("start", server)],
            [("relocate", server, tells)],
            [("relocate", own, True)],
            # The user names another server, and takes that back.
            [("redirect", "user", other), *self.use(), ("stop", other), ("spoil", "user", "empty")],
            [("spoil", pick(["top", "top", "named", *RANKS]), pick(["gone", "empty", "invalid"]))],
            [(pick(["stop", "start", "lose_state"]), server)],
            [("sell", server, pick(list(LICENSES)))],
            [("certify", own, "b", tells)],
            [("certify", server, pick(["a", "b", None]), tells)],
            [("trust", pick(["a", "b", None]))],
            [("demand_key", server, pick([1, 2, None]), tells)],
            [("route", pick([0, 1, None]), tells)],
            [("install", pick(["valid", "valid", "ended", None]))],
            [("disturb", pick(["deaf", "deaf", "away"]), pick([2, 8, 40])), *self.use()],
            [("sleep", pick([10, 100, 7200]))],
        ]
        chosen = pick(changes)
        self.server = other if chosen is redirect else own
        return chosen


def shrink(steps, fails):
    """Return a shorter history that ``fails`` too, and from which no single step can go."""
    for _ in range(len(steps)):
        shorter = next((each for each in _list_simpler(steps) if fails(each)), None)
        if shorter is None:
            break
        steps = _leave_out_steps(shorter, fails)
    return steps


def _leave_out_steps(steps, fails):
    for index in reversed(range(len(steps) - 1)):
        if fails(shorter := steps[:index] + steps[index + 1 :]):
            steps = shorter
    return steps


def _list_simpler(steps):
    """Yield the history without one of its steps, then with a client without one option."""
    for index in reversed(range(len(steps) - 1)):
        yield steps[:index] + steps[index + 1 :]
    for client in sorted({step[1] for step in steps if step[0] in {"hold", "call"}}):
        kind, *options = client.split()
        for option in options:
            left = [each for each in options if each != option]
            if "keys" in left or not NEED_KEYS & {*left}:
                simpler = " ".join([kind, *left])
                yield [
                    tuple(simpler if each == client else each for each in step) for step in steps
                ]
