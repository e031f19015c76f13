"""Predict how a configuration change affects seats and clients. No I/O.

``reread``, startup and ``check`` all call `assess_change`, and handle its result differently:

    field           reread                 startup           check
    changes         prints and logs        logs              prints
    problems        rejects unless forced  serves and warns  like reread, or else like startup
    warnings        warns                  warns             warns
    blocked_reason  grants no seats        grants no seats   exits with status 2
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
    """How clients currently use the server, which determines who a change would affect.

    The field names are stored in ``served.json`` and must not change.

    Attributes:
        held: The checkouts of each feature and version.
        has_plain_clients: Whether a server with TLS also has plaintext clients (``--allow-plain``).
        recent_triad: The SERVERNAME of the triad that this server was recently in. Clients may
            still use it after the server has become standalone.
    """

    held: Sequence[FeatureCheckouts] = ()
    has_plain_clients: bool = False
    recent_triad: str = ""


class ChangeImpact(NamedTuple):
    """The effects of a configuration change, as messages for the administrator.

    Attributes:
        changes: How the new configuration differs from the previous one.
        problems: How it revokes seats from running applications, or locks all clients out.
        warnings: What else the administrator must do, such as redirecting clients.
        blocked_reason: Why the server would grant no seats, to avoid split-brain; otherwise empty.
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
        warnings = [
            *_warn_about_new_addresses(before, after, usage),
            *_warn_about_tls_change(before, after, usage),
        ]
    warnings += [
        f"{server.node} has had the same seats as this server, and still runs with another license."
        " If this server has the right license, run `palserver service --uninstall` there."
        " Otherwise put the right license back here, and restart."
        for server in (*previous_servers.starting, *previous_servers.idle)
    ]
    if previous_servers.competing:
        warnings.append(format_split_brain_warning(previous_servers.competing))
    return ChangeImpact(
        changes, problems, warnings, format_blocked_reason(previous_servers.blocking)
    )


def format_split_brain_warning(servers: Sequence[ServerStatus]) -> str:
    """Warn that these previous servers grant the same seats while this server is also serving."""
    names = abbreviate_names(sorted({server.node for server in servers}))
    return (
        f"This server's seats are also served by {names}, so they can be granted twice. Run"
        " `palserver service --uninstall` on each retired machine. If the servers are licensed"
        " separately, run `palserver reread --force` to dismiss this warning."
    )


def format_blocked_reason(servers: Sequence[ServerStatus]) -> str:
    """Explain that serving is paused to avoid split-brain with ``servers``; "" if none."""
    if not servers:
        return ""
    names = abbreviate_names(sorted({server.node for server in servers}))
    verb = "still serves" if any(server.master for server in servers) else "is about to serve"
    is_triad = len(servers[0].triad) > 1
    subject = f"The triad of {names}" if is_triad else names
    other = "that triad" if is_triad else "that server"
    text = (
        f"{subject} {verb} the same seats. To avoid granting them twice, this server is not"
        " accepting checkouts. If it has the wrong license, restore the correct one and restart it."
        f" Otherwise, stop {other}, and this server will start serving automatically."
    )
    force_hint = " If you purchased both licenses, run `palserver reread --force` to stop waiting."
    return text if is_triad else text + force_hint


def _warn_about_new_addresses(
    before: ConfigSummary, after: ConfigSummary, usage: ClientUsage
) -> Iterator[str]:
    """Warn if the new license gives the primary or secondary a name that clients do not know.

    Running programs would lose their seats as soon as that server is master.
    """
    old = before.servers.split(",")
    new = after.servers.split(",")
    known = [*old, *usage.recent_triad.split(",")] if len(old) == 1 and usage.recent_triad else old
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


def _warn_about_tls_change(
    before: ConfigSummary, after: ConfigSummary, usage: ClientUsage
) -> Iterator[str]:
    """Warn if turning TLS on or off, or dropping ``--allow-plain``, locks some clients out."""
    had_tls = "TLS" in before.certificates
    has_tls = "TLS" in after.certificates
    if had_tls and not has_tls:
        yield "TLS is now disabled. Clients with TLS=yes cannot connect and will lose their seats."
    elif has_tls and not after.allows_plain and (usage.has_plain_clients or not had_tls):
        yield (
            "Clients without TLS can no longer connect and will lose their seats. Enable"
            " allow-plain until all clients use TLS=yes."
        )
