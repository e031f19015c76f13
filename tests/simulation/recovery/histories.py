"""Generate the history of a seed, and shrink a history that fails.

A history is a list of steps. A step is a tuple: the name of a method of
`ReconfigurableDeployment` or of `ClientApplicationDriver`, and its arguments. Steps are valid in
any order, so any can be omitted.
"""

from random import Random

from tests.simulation.recovery.application import CALLS, CLIENT_KINDS
from tests.simulation.recovery.changing_site import INI_RANKS, LICENSES, SERVERS, UNRELATED_SERVICES

OPTION_PROBABILITIES = {"keys": 0.6, "named": 0.4, "trial": 0.3, "local": 0.2}
OPTIONS_REQUIRING_KEYS = {"trial", "local"}


def generate_history(seed):
    """Return a random scenario in which the site changes under a running application.

    Each step is a tuple of a method name of the site or the application, and its arguments.
    """
    generator = RandomScenarioGenerator(Random(seed))
    rng = generator.rng
    steps = []

    # Set up the site on server 0, sometimes with TLS or another license.
    if rng.random() < 0.4:
        steps += [("set_certificate", server, "a", True) for server in SERVERS]
    license_name = rng.choice(list(LICENSES))
    if rng.random() < 0.3:
        steps.append(("set_license", 0, license_name))
    steps += [
        ("redirect", "site", 0),
        *generator.repeat(rng.choice([0, 0, 0, 1, 2]), generator.site_change_steps),
    ]

    # Start the clients.
    steps += [("call", client, "checkout") for client in generator.clients if rng.random() < 0.9]
    steps += [generator.hold_lease_step() for _ in range(rng.randrange(5))]

    # Change the site while the application is in use.
    for _ in range(rng.choice([1, 1, 2, 2, 3, 5])):
        # One seed in seven adds rollbacks. A random choice would alter the regression seeds.
        steps += generator.rollback_steps() if seed % 7 == 4 else []
        steps += (
            generator.repeat(rng.randrange(3), generator.application_steps)
            + generator.site_change_steps()
        )

    # Usually repair the site, and then check that the application has recovered.
    if rng.random() < 0.7:
        steps += [
            *generator.repeat(rng.randrange(2), generator.application_steps),
            ("repair", generator.server),
        ]
    steps.append(("check_recovery", rng.randrange(1000)))
    if rng.random() < 0.25:
        steps.insert(0, ("add_unreachable_triad_members",))
    return steps


def generate_dialog_history(seed):
    """Return a scenario in which a fault keeps the license dialog open while the site changes.

    Each step is a tuple of a method name of the site or the application, and its arguments.
    """
    generator = RandomScenarioGenerator(Random(seed))
    choice = generator.rng.choice

    # Break either the clients' INI files or their server, number 0.
    ini_faults = [
        ("break_ini", rank, choice(["deleted", "empty", "invalid"])) for rank in ("top", "named")
    ]
    server_faults = [
        ("stop", 0),
        ("set_license", 0, "expired"),
        ("require_access_key", 0, 1, False),  # the clients are not given the key
    ]
    steps = [("redirect", "site", 0), *choice([ini_faults, [choice(server_faults)]])]

    for client in generator.clients:
        # A trial would close the dialog immediately.
        options = [option for option in client.split()[1:] if option != "trial"]
        steps.append(("open_dialog", " ".join(["checkout", *options])))
    for _ in range(choice([0, 1, 2, 4])):
        steps += generator.site_change_steps() + generator.application_steps()
    return [*steps, ("repair", generator.server), ("check_recovery", seed)]


class RandomScenarioGenerator:
    """Generates random steps, mostly for ``server``, to which the site was last redirected."""

    def __init__(self, rng):
        self.rng = rng
        self.server = 0
        self.clients = [self._random_client_spec() for _ in range(rng.choice([1, 2, 2, 3]))]

    def repeat(self, count, generate_steps):
        """Concatenate the steps from ``count`` calls of ``generate_steps``."""
        return [step for _ in range(count) for step in generate_steps()]

    def _random_client_spec(self):
        """Return a client kind followed by its options, such as "async keys trial"."""
        options = [
            name
            for name, probability in OPTION_PROBABILITIES.items()
            if self.rng.random() < probability
        ]
        valid_options = [
            name for name in options if "keys" in options or name not in OPTIONS_REQUIRING_KEYS
        ]
        return " ".join([self.rng.choice(CLIENT_KINDS), *valid_options])

    def hold_lease_step(self):
        """Return a step in which a random client checks out feature F or M, and keeps the lease."""
        choice = self.rng.choice
        return "hold_lease", choice(self.clients), choice("FM"), choice(["auto"] * 7 + ["never"])

    def application_steps(self):
        """Return a list with one random action of the application: a call or a wait."""
        choice = self.rng.choice
        lease_index = self.rng.randrange(4)
        candidates = [
            self.hold_lease_step(),
            ("call", choice(self.clients), choice(CALLS)),
            (choice(["borrow", "borrow", "refresh", "checkin"]), lease_index),
            ("wait", choice([1, 5, 12])),
            ("wait", choice([25, 70])),
        ]
        return [choice(candidates)]

    def rollback_steps(self):
        """Return steps that let the clients see a higher term, and then roll the server back."""
        current = self.server
        # Restoring a backup raises the term, and so does each restart.
        raise_term = self.rng.choice([[("restore_backup", current)], [("start", current)] * 2])
        calls = [("call", client, "checkout") for client in self.clients]
        return [
            ("snapshot", current),
            *raise_term,
            *calls,
            *self.repeat(2, self.application_steps),
            ("roll_back", current),
        ]

    def site_change_steps(self):
        """Return the steps of one random change to the servers, settings or network.

        Each step is a method name and its arguments. Repeating a choice makes it more likely.
        """
        choice = self.rng.choice
        current = self.server
        other = choice([index for index in SERVERS if index != current])
        server = choice([current, current, current, other])
        service = choice(UNRELATED_SERVICES)
        update_clients = self.rng.random() < 0.8
        retire_old = choice(
            [[("stop", current)], [("stop", current)], [("set_license", current, "expired")], []]
        )
        license_new = choice([[], [("set_license", other, choice(["no add-on", *LICENSES]))]])
        redirect = [
            *license_new,
            ("redirect", choice(["top", "top", *INI_RANKS]), other),
            *retire_old,
        ]

        changes = [
            # The clients are moved to another server, through an INI file or through DNS.
            redirect,
            redirect,
            redirect,
            [("start", other), ("point_dns", current, other), *retire_old],
            # A server's name or address leads somewhere else, permanently or for a while.
            [
                ("point_dns", server, choice([service, service, "foreign", "nowhere"])),
                *self.application_steps(),
            ],
            [
                ("point_dns", current, service),
                ("start", current),
                *self.application_steps(),
                ("point_dns", current, current),
            ],
            [
                ("replace_with_service", server, service),
                *self.application_steps(),
                ("start", server),
            ],
            # A server moves to a new address.
            [("relocate", server, update_clients)],
            [("relocate", current, True)],
            # The user configures another server, and then removes that setting.
            [
                ("redirect", "user", other),
                *self.application_steps(),
                ("stop", other),
                ("break_ini", "user", "empty"),
            ],
            [
                (
                    "break_ini",
                    choice(["top", "top", "named", *INI_RANKS]),
                    choice(["deleted", "empty", "invalid"]),
                )
            ],
            # A server's state or license changes.
            [(choice(["stop", "start", "lose_state"]), server)],
            [("set_license", server, choice(list(LICENSES)))],
            # The connection settings change. "a" and "b" are certificate authorities.
            [("set_certificate", current, "b", update_clients)],
            [("set_certificate", server, choice(["a", "b", None]), update_clients)],
            [("trust_ca", choice(["a", "b", None]))],
            [("require_access_key", server, choice([1, 2, None]), update_clients)],
            [("set_proxy", choice([0, 1, None]), update_clients)],
            # The client's computer gets a license file, loses its network, or is suspended.
            [("install_local_license", choice(["valid", "valid", "expired", None]))],
            [
                (
                    "set_network_fault",
                    choice(["drop-responses", "drop-responses", "offline"]),
                    choice([2, 8, 40]),
                ),
                *self.application_steps(),
            ],
            [("sleep", choice([10, 100, 7200]))],
        ]
        chosen = choice(changes)
        self.server = other if chosen is redirect else current
        return chosen


def shrink(steps, fails):
    """Return a minimal history for which ``fails`` is still true."""
    for _ in range(len(steps)):
        shorter = next(
            (candidate for candidate in _iter_simpler_histories(steps) if fails(candidate)), None
        )
        if shorter is None:
            break
        steps = _remove_needless_steps(shorter, fails)
    return steps


def _remove_needless_steps(steps, fails):
    """Remove each step, except the final check, without which the history still fails."""
    for index in reversed(range(len(steps) - 1)):
        if fails(shorter := steps[:index] + steps[index + 1 :]):
            steps = shorter
    return steps


def _iter_simpler_histories(steps):
    """Yield each variant of the history that omits one step, or one option of a client."""
    # The last step is the final check, so it always stays.
    for index in reversed(range(len(steps) - 1)):
        yield steps[:index] + steps[index + 1 :]
    for client in sorted({step[1] for step in steps if step[0] in {"hold_lease", "call"}}):
        kind, *options = client.split()
        for option in options:
            remaining = [item for item in options if item != option]
            # Do not drop "keys" (the publisher keys) while another option requires it.
            if "keys" in remaining or not OPTIONS_REQUIRING_KEYS & {*remaining}:
                simpler_client = " ".join([kind, *remaining])
                yield [
                    tuple(simpler_client if item == client else item for item in step)
                    for step in steps
                ]
