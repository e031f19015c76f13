"""Say what new files do to seats and to clients, for ``check``, ``reread`` and a start. No I/O.

All three call `assess_change`, and differ only in what they do with its result:

    result     reread                  start                     check
    changes    prints and logs them    logs them                 prints them
    problems   refuses, unless forced  serves, and warns         as the reread, or else the start
    warnings   warns                   warns                     warns
    hold       grants no seat          grants no seat            exits with 2
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from palserver.config.changes.comparison import (
    ConfigComparison,
    ConfigSummary,
    FeatureCheckouts,
    compare_configs,
)
from palserver.config.split_brain.startup_gate import PreviousServerGroups, ServerStatus
from palserver.model.addresses import matches_any_server
from palserver.model.alerts import abbreviate_names


class ClientUsage(NamedTuple):
    """Who uses a server at present, so that it can tell whom a change of its files would affect.

    Attributes:
        held: The checkouts of each feature and version.
        has_plain_clients: Whether a server with TLS also has clients that connect without TLS, as
            ``--allow-plain`` permits.
        recent_triad: The SERVERNAME of the triad in which this server has lately served. If the
            server has since become a single server, clients may still have that SERVERNAME.
    """

    held: Sequence[FeatureCheckouts] = ()
    has_plain_clients: bool = False
    recent_triad: str = ""


class ChangeImpact(NamedTuple):
    """What a server's new license, options or certificates do, in sentences to print.

    Attributes:
        changes: How the new files differ from the files that were served before.
        problems: How the new files take seats from running programs, or lock all clients out.
        warnings: What else the administrator must do, such as redirect the clients.
        hold: Why the server would hold back with the new files, because another server grants
            the same seats; empty if it would not.
    """

    changes: list[str]
    problems: list[str]
    warnings: list[str]
    blocked_reason: str = ""


def assess_change(
    before: ConfigSummary | None,
    after: ConfigSummary,
    usage: ClientUsage,
    previous_servers: PreviousServerGroups,
    wall_s: float,
) -> ChangeImpact:
    """Say what a server's new license, options or certificates do to seats and to clients.

    Args:
        before: A summary of the files that the server last served; None if they are unknown.
        after: A summary of the new files.
        use: The present checkouts, and whether some clients connect without TLS.
        others: The present status of the former servers.
        wall_s: The present time, in seconds since 1970.
    """
    changes, problems = (
        compare_configs(before, after, usage.held, wall_s) if before else ConfigComparison([], [])
    )
    warnings = []
    if before:
        warnings = [*_new_names(before, after, usage), *_new_transport(before, after, usage)]
    warnings += [
        f"{each.node} has had the same seats as this server, and still runs with another license."
        " If this server has the right license, run `palserver service --uninstall` there."
        " Otherwise put the right license back here, and restart."
        for each in (*previous_servers.starting, *previous_servers.idle)
    ]
    if previous_servers.competing:
        warnings.append(format_split_brain_warning(previous_servers.competing))
    return ChangeImpact(
        changes, problems, warnings, format_blocked_reason(previous_servers.blocking)
    )


def format_split_brain_warning(servers: Sequence[ServerStatus]) -> str:
    """Warn that these former servers grant the same seats, although this server no longer waits."""
    names = abbreviate_names(sorted({each.node for each in servers}))
    return (
        f"The seats of this server are also served by {names}, so they can be granted twice. Run"
        " `palserver service --uninstall` on each retired machine. If both sides have their own"
        " license, `palserver reread --force` dismisses this warning."
    )


def format_blocked_reason(servers: Sequence[ServerStatus]) -> str:
    """Say why a server grants no seat while these former servers run; empty if there are none."""
    if not servers:
        return ""
    names = abbreviate_names(sorted({each.node for each in servers}))
    serves = "still serves" if any(each.master for each in servers) else "is about to serve"
    is_triad = len(servers[0].triad) > 1
    who = f"The triad of {names}" if is_triad else names
    other = "that triad" if is_triad else "that server"
    text = (
        f"{who} {serves} the seats of this state folder. This server grants none meanwhile, since"
        " each would be granted twice. If this server has the wrong license, put the right one"
        f" back, and restart it. Otherwise stop {other}; this server then begins by itself."
    )
    both = " If you have bought both licenses, `palserver reread --force` ends the wait."
    return text if is_triad else text + both


def _new_names(before: ConfigSummary, after: ConfigSummary, use: ClientUsage) -> Iterator[str]:
    """Warn if the new license gives the primary or secondary a name that clients do not know.

    Running programs would lose their seats as soon as that server is master.
    """
    old = before.servers.split(",")
    new = after.servers.split(",")
    known = [*old, *use.recent_triad.split(",")] if len(old) == 1 and use.recent_triad else old
    # A single server that grows to three needs a new name as its secondary.
    places = zip(("primary", "secondary")[: len(old)], new, strict=False)
    unknown = {role: name for role, name in places if not matches_any_server(name, known)}
    # A swap with the tertiary is no remedy if another new name could then become master.
    can_swap = len(unknown) == 1 and matches_any_server(new[-1], known)
    swap = " Or make that machine the tertiary, which is never master." if can_swap else ""
    for role, name in unknown.items():
        if len(new) == 1:
            yield (
                f"{name} is a new name. Programs that know only {before.servers} lose their seats."
                f" They must be redirected first: `palclient redirect --to {name}`."
            )
        else:
            yield (
                f"{name} is a new name, and is the {role}. Programs that know only {before.servers}"
                " lose their seats as soon as it is master. Redirect the clients first:"
                f" `palclient redirect --to {after.servers}`.{swap}"
            )


def _new_transport(before: ConfigSummary, after: ConfigSummary, use: ClientUsage) -> Iterator[str]:
    """Warn if turning TLS on or off, or dropping ``--allow-plain``, locks some clients out."""
    had_tls = "TLS" in before.certificates
    has_tls = "TLS" in after.certificates
    if had_tls and not has_tls:
        yield "TLS is off now: clients with TLS=yes cannot connect, and lose their seats."
    elif has_tls and not after.allows_plain and (use.has_plain_clients or not had_tls):
        yield (
            "Clients without TLS cannot connect any more, and lose their seats. Have allow-plain"
            " set until all clients have TLS=yes."
        )
