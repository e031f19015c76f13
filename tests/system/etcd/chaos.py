r"""Kill, freeze and cut off license servers and etcd members, under the clients of the chaos tests.

python -m tests.system.etcd.chaos --episodes 200 --seed 7
python -m tests.system.etcd.chaos --server-keys  # each server runs its member, as in the guide
python -m tests.system.etcd.chaos --episodes 6 --kinds cut_master freeze_master \
    --without-fencing  # fails
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import islice
from pathlib import Path

from palclient.issuing import Feature
from palserver.triad.configuration import DEFAULT_LEASE_S
from tests.simulation.fake_triad.prove import at_least
from tests.support.etcd.cluster import EtcdCluster
from tests.support.etcd.keyed_triad import ServerKeyTriad
from tests.support.etcd.managed_triad import (
    running_etcd_pids,
    started_etcd_pids,
    wait_until_healthy,
)
from tests.support.etcd.relays import RelayNetwork
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until
from tests.system.chaos.__main__ import describe_violations
from tests.system.chaos.controller import ChaosController, shuffled_kinds
from tests.system.chaos.load_profiles import FEATURES
from tests.system.etcd import witness

TTL_S = 16
PATIENT_S = 15
POOLS = {**FEATURES, witness.FEATURE: witness.SEATS}
VICTIMS = (
    "master standby leader master_and_leader master_and_follower two_servers two_members".split()
)

WITHOUT_FENCING = """
import sys
from palserver.cli import main
from palserver.triad.replication.replica import SeatTableReplica
from palserver.triad.store import EtcdStore

async def commit(self, rows, last, fence):
    self._etcd.timeout_s = 60
    await self._etcd.transact([self._etcd.put_op(*row) for row in rows.items()])

SeatTableReplica._commit = commit
EtcdStore.is_master = lambda self: self._elector.fence is not None
sys.exit(main())
"""
"""A server whose writes have no guard, and which serves without a deadline."""


class ChaosTriad(PalserverTriad):
    """What `ChaosController` needs of a triad."""

    ttl_s = TTL_S
    journal = None

    def __enter__(self):
        self.prepare()
        self.start()
        self.journal = witness.Witness(self.nodes)
        return self

    def prepare(self):
        """Write the files."""
        lines = {name: f"permanent {seats} BORROW" for name, seats in POOLS.items()}
        self.write_license("PRIMARY_IS_MASTER", **lines)

    def close(self):
        """Kill the servers."""
        super().close()
        if self.journal:
            self.journal.close()

    def heal(self):
        """End all faults. On a busy machine, a start takes longer than `ChaosController` would wait."""
        for node in self.nodes:
            node.resume() if node.is_running else node.restart()
        self.etcd.heal()
        wait_until(
            lambda: self.wait_until_serving() is self.primary, "the primary serves", TRIAD_TIMEOUT_S
        )


class OwnMember:
    """The etcd process that a server has last started."""

    def __init__(self, node):
        self.kill, self.pause, self.resume = (
            partial(self._signal, node, each)
            for each in (signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT)
        )

    @staticmethod
    def _signal(node, number):
        with suppress(ProcessLookupError):
            os.kill(started_etcd_pids(node)[-1], number)


class OwnMembers:
    """What the episodes need of a `Cluster`, for the members that the servers run."""

    def __init__(self, triad):
        self._triad = triad
        self.members = [OwnMember(node) for node in triad.nodes]

    def leader(self):
        """Return the number of the leader."""
        found = []

        def is_found():
            for number, node in enumerate(self._triad.nodes):
                status = self._triad.call_etcd(node, "maintenance/status")
                if "leader" in status and status["leader"] == status["header"]["member_id"]:
                    found.append(number)
            return bool(found)

        wait_until(is_found, "etcd has a leader", TRIAD_TIMEOUT_S)
        return found[0]

    def heal(self):
        """End all faults. The servers start killed members again."""
        for member in self.members:
            member.resume()
        wait_until_healthy(self._triad)


class KeyChaosTriad(ChaosTriad, ServerKeyTriad):
    """A triad whose license is all that its etcd needs."""

    features = tuple(Feature(name, seats=seats, borrow_hours=720) for name, seats in POOLS.items())
    server_options = " PRIMARY_IS_MASTER"

    def prepare(self):
        """See `ChaosTriad`."""
        self.etcd = OwnMembers(self)
        for node in self.nodes:
            node.command += ["--ttl", TTL_S]


def _victims(setup, whom):
    """Return programs by their names on the network."""
    triad, leader = setup.triad, setup.triad.etcd.leader_index()
    other = (leader + setup.rng.choice([1, 2])) % 3
    servers, started_etcd_pids = {
        "master": ([0], []),
        "standby": ([setup.rng.choice([1, 2])], []),
        "leader": ([], [leader]),
        "master_and_leader": ([0], [leader]),
        "master_and_follower": ([0], [other]),
        "two_servers": (setup.rng.sample(range(3), 2), []),
        "two_members": ([], [leader, other]),
    }[whom]
    return {
        **{triad.nodes[number].role: triad.nodes[number] for number in servers},
        **{f"etcd{number}": triad.etcd.members[number] for number in started_etcd_pids},
    }


def lose(how, whom, setup):
    """Hurt some programs, mostly until their leases have ended."""
    victims = _victims(setup, whom)
    setup.note = " ".join(victims)
    for name, program in victims.items():
        if how == "cut":
            setup.inject(partial(setup.triad.etcd.relays.isolated.add, name))
        else:
            setup.inject(program.kill if how == "kill" else program.pause)
    if whom.startswith("two"):
        setup.sleep_between(0.5 * setup.election_s, 1.4 * setup.election_s)
    else:
        setup.wait_for_election(0.5)
        setup.sleep_between(0.5, 1.0)


def stop_master(setup):
    """Hand over in order."""
    setup.inject(setup.triad.primary.stop)
    setup.triad.wait_for_master()


def replace_machine(setup):
    """Lose the tertiary with its key, so that the other two must restart their members."""
    triad, lost = setup.triad, setup.triad.nodes[2]
    setup.inject(lost.kill)
    wait_until(lambda: not running_etcd_pids(lost), "its member ends", TRIAD_TIMEOUT_S)
    shutil.rmtree(lost.state_dir)
    (lost.directory / "server.pem").unlink()
    triad.run_init(lost)
    triad.write_license()
    done = triad.primary.run_command("reread")
    assert "accepts a new key" in triad.primary.output, done.stderr


KINDS = {
    f"{how}_{whom}": partial(lose, how, whom)
    for how in ("kill", "freeze", "cut")
    for whom in VICTIMS
} | {"stop_master": stop_master}

# These machines have no relays; tests/system/hosts cuts their links. A server takes its
# member with it, so the master and another member would be two of the three.
KEY_KINDS = {
    name: kind for name, kind in KINDS.items() if "cut" not in name and "_and_" not in name
} | {"replace_machine": replace_machine}


def play(folder, seed, kinds, *, is_fenced=True, has_keys=False):
    """Yield the outcome of each episode, until one gets stuck."""
    program = ("-m", "palserver") if is_fenced else ("-c", WITHOUT_FENCING)
    with ExitStack() as stack:
        if has_keys:
            triad = KeyChaosTriad(folder, program=program)
        else:
            relays = stack.enter_context(closing(RelayNetwork()))
            etcd = stack.enter_context(EtcdCluster(folder, relays=relays))
            triad = ChaosTriad(folder, etcd, "--ttl", TTL_S, program=program)
        run = ChaosController(
            seed,
            folder,
            triad,
            KINDS | KEY_KINDS,
            heartbeat_s=DEFAULT_LEASE_S / 3.95,
            command_prefix=["env", f"CHAOS_PATIENT_S={PATIENT_S}"],
        )
        with closing(triad), run:
            for number, kind in enumerate(kinds):
                outcome = run.run_episode(number, kind)
                is_stuck = any(each.checker == "stuck" for each in outcome.violations)
                if not is_stuck:
                    outcome.violations += triad.journal.verdicts(triad.send_to_master)
                yield outcome
                if is_stuck:
                    return
        for node in triad.nodes:
            assert "Traceback" not in node.output, node.directory


def main():
    """Print a line for each episode; return 0 if no guarantee was violated."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.etcd.chaos")
    parser.add_argument("--episodes", type=at_least(1), default=len(KINDS))
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--kinds", nargs="+", choices=KINDS | KEY_KINDS, metavar="KIND")
    parser.add_argument("--server-keys", action="store_true")
    parser.add_argument("--without-fencing", action="store_true")
    options = parser.parse_args()
    folder, outcomes = Path(tempfile.mkdtemp(prefix="palserver-chaos-")), []
    possible = KEY_KINDS if options.server_keys else KINDS
    if unfit := {*(options.kinds or ())} - {*possible}:
        parser.error(f"this triad cannot play {', '.join(sorted(unfit))}; see --server-keys")
    kinds = islice(shuffled_kinds(options.seed, options.kinds or list(possible)), options.episodes)
    how = {"is_fenced": not options.without_fencing, "has_keys": options.server_keys}
    say = partial(print, flush=True)
    for outcome in play(folder, options.seed, kinds, **how):
        outcomes.append(outcome)
        say(f"{outcome.number:4} {outcome.kind:28} {outcome.note:20} {outcome.checkouts} checkouts")
        for line in describe_violations([outcome], ()):
            say(line)
    failed = sum(bool(each.violations) for each in outcomes)
    checkouts = sum(each.checkouts for each in outcomes)
    say(f"{len(outcomes)} episodes, {checkouts} checkouts, {failed} episodes with a violation")
    if failed:
        say(f"Histories and logs are kept in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
