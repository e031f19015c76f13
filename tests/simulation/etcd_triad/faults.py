"""What can happen to a triad on etcd. Each fault begins when it is called, and returns its end.

``rolls`` are four random numbers below 1. Most faults prefer the master, where they matter.
"""

from functools import partial

from palserver.triad.election.session import MASTER_KEY
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.fake_triad.history import FAULTS as OF_THE_FAKE

PREFIX = "/palserver/acme/"


def _pick(options, roll):
    return options[int(roll * len(options))]


def _victim(history, roll):
    masters = [each for each in history.nodes if each.may_serve]
    return _pick([*history.nodes, *masters * 3], roll)


def _lasting():
    return None


# --- machines ---


def kill(history, rolls):
    """Kill a server."""
    server = _victim(history, rolls[0])
    server.crash()
    return server.start


def lose_disk(history, rolls):
    """Give a server an empty state folder."""
    server = _victim(history, rolls[0])
    server.lose_disk()
    return server.start


def stop(history, rolls):
    """Stop a server in order."""
    server = _victim(history, rolls[0])
    if server.is_up:
        server.stop()
    return server.start


def pause(history, rolls, *, sleeps):
    """Freeze a server, or suspend its machine."""
    server = _victim(history, rolls[0])
    server.pause(sleeps=sleeps)
    return server.thaw


def lose_machine(history, rolls):
    """Kill a server, and the member beside it."""
    server = _victim(history, rolls[0])
    member = MEMBERS[history.nodes.index(server)]
    server.crash()
    history.etcd.stop(member)
    return lambda: (server.start(), history.etcd.heal(member))


def set_clock(history, rolls):
    """Step the date of a machine, by less than a borrowed seat is kept after its end."""
    _victim(history, rolls[0]).skew_s = (2 * rolls[1] - 1) * history.profile.skew_s
    return _lasting


def reread(history, rolls):
    """Give some machines another license, and reread at one of them."""
    text = history.license(
        seats=1 + int(rolls[1] * history.profile.seats),
        primary_is_master=rolls[2] < 0.5,
        interval=_pick([None, None, 1, 2], rolls[2] * 2 % 1),
    )
    first = _victim(history, rolls[0])
    for server in history.nodes if rolls[3] < 0.7 else [first]:
        server.install(text)
    if first.is_up:
        first.administer("reread", force=True)
    return _lasting


def crowd(history, rolls):
    """Let the servers find that leases must last longer, each by another time, or no longer."""
    more_s = history.profile.grown_ttl_s - history.ttl_s
    for server, roll in zip(history.nodes, rolls, strict=False):
        if server.node:
            server.node.adaptive_ttl.extended_ttl_s = history.ttl_s + more_s * min(1, 1.5 * roll)
    return _lasting


def block_license_port(history, rolls):
    """Make a server unreachable for all clients, or for one, while it still reaches etcd."""
    server = _victim(history, rolls[0])
    clients = history.clients if rolls[1] < 0.7 else [_pick(history.clients, rolls[2])]
    server.connected_clients -= {client.name for client in clients}
    return history._cut_links({(client.name, server.name) for client in clients})


# --- between a server and etcd ---


def cut_off(history, rolls):
    """Cut a server off from one member or from all, in one direction or both."""
    server = _victim(history, rolls[0]).name
    members = MEMBERS if rolls[1] < 0.75 else [_pick(MEMBERS, rolls[2])]
    there, back = {(server, each) for each in members}, {(each, server) for each in members}
    return history._cut_links(_pick([there | back, there | back, there, back], rolls[3]))


def _mark(name, history, rolls):
    server, marked = _victim(history, rolls[0]).name, getattr(history.etcd, name)
    history.world.record("FAULT", f"{name} of {server}")
    marked.add(server)
    return partial(marked.discard, server)


def late_writes(history, rolls):
    """Hold up the writes of a server. It may be killed while they are under way."""
    server = _victim(history, rolls[0])
    history.world.record("FAULT", f"the writes of {server.name} are late")
    history.etcd.late_writes.add(server.name)
    if rolls[1] < 0.4:
        history.world.after(rolls[2] * 2, lambda: history.is_healed or server.crash())
    return lambda: (history.etcd.release_writes(server.name), server.start())


def gaps(history, _rolls):
    """Let all watches lose events."""
    history.etcd.gaps |= {server.name for server in history.nodes}
    return history.etcd.gaps.clear


# --- etcd ---


def stop_members(history, rolls):
    """Kill the leader, or another member, or two."""
    etcd = history.etcd
    members = {_pick([*MEMBERS, etcd.leader or MEMBERS[0]], rolls[0])}
    members |= {_pick(MEMBERS, rolls[2])} if rolls[1] < 0.3 else set()
    history.world.record("FAULT", f"{sorted(members)} are down")
    for member in sorted(members):
        etcd.stop(member)
    return partial(etcd.heal, *members)


def depose(history, _rolls):
    """Cut the leader of etcd off from the other members."""
    return partial(history.etcd.heal, history.etcd.depose())


def revoke_early(history, rolls):
    """Revoke all leases, as a leader does that was stuck; or delete the master key by hand."""
    state = history.etcd.state
    if rolls[0] < 0.5:
        for lease in list(state.leases):
            state.execute("lease/revoke", {"ID": lease})
    elif pair := state.pairs.get((PREFIX + MASTER_KEY).encode()):
        state.execute("kv/txn", {"success": [{"request_delete_range": {"key": pair["key"]}}]})
    return _lasting


def compact(history, _rolls):
    """Drop all earlier revisions."""
    history.etcd.state.compacted = history.etcd.state.revision
    return _lasting


def fill(history, _rolls):
    """Raise the alarm of a full database, until a server or the administrator clears it."""
    history.etcd.state.is_full = True
    return partial(setattr, history.etcd.state, "is_full", False)


def restore(history, rolls):
    """Stop etcd, and start it from a snapshot, or empty. Mostly that takes less than a second."""
    etcd = history.etcd
    for member in MEMBERS:
        etcd.stop(member)
    for watch in etcd.watches[:]:
        watch._end({"canceled": True})
    etcd.state.restore(*_pick([(), *[(each,) for each in history.snapshots]], rolls[0]))
    if rolls[1] < 0.7:
        history.world.after(rolls[2], partial(etcd.heal, *MEMBERS))
    return partial(etcd.heal, *MEMBERS)


FAULTS = {
    **{
        each.__name__: each
        for each in (
            *(kill, lose_disk, stop, lose_machine, set_clock, reread, cut_off, late_writes, gaps),
            *(stop_members, depose, revoke_early, compact, fill, restore),
        )
    },
    "crowd": crowd,
    "block_license_port": block_license_port,
    "freeze": partial(pause, sleeps=False),
    "suspend": partial(pause, sleeps=True),
    "unanswered": partial(_mark, "unanswered"),
    "late_answers": partial(_mark, "late_answers"),
    **{
        name: OF_THE_FAKE[name]
        for name in ("blackout", "storm", "cut_client", "client_sleep", "client_kill")
    },
}
