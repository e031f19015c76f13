"""Run the failover scenarios in this directory: a command, its input, ``----``, and every request.

An empty line separates scenarios; lines that start with ``#`` before a scenario are its title.
Commands:

- ``checkout [timeout=S] [wait=S] [known=NODE@TERM] [random=X] [servers=TEXT]``: one checkout;
  without ``known`` the client knows no master;
- ``renew until=S [ttl=S] [leases=N] [reacquire=never] [random=X]``: renew leases that the primary
  granted in term 7 at 0.

Each input line is ``[SECONDS] NODE BEHAVIOR``. Behaviors: ``down``, ``frozen``, ``garbage``,
``master TERM``, ``standby MASTER TERM``, ``electing TERM``, ``no-quorum TERM``,
``overloaded TERM SECONDS``, ``denies TERM PROBLEM``, ``queueing TERM SECONDS``,
``slow TERM SECONDS``, ``no-leases TERM [PROBLEM]`` (denies claims with PROBLEM).
With ``no-long-poll`` before its behavior, a node rejects long polls immediately. With
``cluster=ID`` after it, the node belongs to another cluster.

``PALCLIENT_REWRITE=1`` in the environment rewrites the expected output; review the diff before you
commit it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from palclient.core.flow import PendingRequest
from palclient.errors import PalError
from palclient.events import Lost, Reacquired, Suspect
from tests.support.simulated.renewal import SimulatedLeaseRenewer
from tests.support.simulated.runner import ScriptedResponse
from tests.support.simulated.scripted_triad import (
    NodeBehavior,
    ScriptedTriad,
    denying_master,
    down,
    electing,
    frozen,
    lease_ids_of,
    master,
    no_quorum,
    overloaded,
    problem_body,
    request_kind,
    standby,
    unrelated_service,
)

REWRITE = bool(os.environ.get("PALCLIENT_REWRITE"))
SCENARIO_FILES = sorted(Path(__file__).parent.glob("*.txt"))
MAX_REQUESTS_PER_S = 8  # Per address. More would be a retry storm.


def queueing_master(term: int, poll_s: float) -> NodeBehavior:
    """Return a master that queues every checkout and tells the client to poll after ``poll_s``."""
    return master(
        term,
        lambda _behavior, request, _now: ScriptedResponse(
            status=202,
            body={"id": lease_ids_of(request)[0], "position": 1, "of": 1, "poll_s": poll_s},
        ),
    )


def slow_master(term: int, latency_s: float) -> NodeBehavior:
    """Return a master whose responses take ``latency_s`` to arrive."""
    base_master = master(term)

    def serve(behavior: NodeBehavior, request: PendingRequest, now: float) -> ScriptedResponse:
        assert base_master.serve is not None
        return replace(base_master.serve(behavior, request, now), after_s=latency_s)

    return replace(base_master, serve=serve)


def master_without_leases(term: int, denial: str = "") -> NodeBehavior:
    """Return a master that responds to every renewal with "lease-unknown".

    It grants new checkouts, unless ``denial`` names an error such as "seats-taken".
    """
    base_master = (
        denying_master(term, denial, detail="All seats are taken.") if denial else master(term)
    )

    def serve(behavior: NodeBehavior, request: PendingRequest, now: float) -> ScriptedResponse:
        """Reject every lease in a renewal as unknown, and pass on all other requests."""
        assert base_master.serve is not None
        if request_kind(request) == "renewals":
            return ScriptedResponse(
                body={
                    "results": {
                        lease_id: problem_body("lease-unknown")
                        for lease_id in lease_ids_of(request)
                    },
                    "waited_s": 0.0,
                }
            )
        return base_master.serve(behavior, request, now)

    return replace(base_master, serve=serve)


def parse_behavior(tokens: list[str], ttl_s: float) -> NodeBehavior:
    """Parse a scripted node's behavior, such as ``standby primary 7 cluster=new``."""
    rejects_long_polls = tokens[0] == "no-long-poll"
    name, *args = tokens[1:] if rejects_long_polls else tokens
    cluster_ids = [token.partition("=")[2] for token in args if token.startswith("cluster=")]
    args = [token for token in args if not token.startswith("cluster=")]
    factories: dict[str, Callable[[], NodeBehavior]] = {
        "down": down,
        "frozen": frozen,
        "garbage": unrelated_service,
        "master": lambda: master(int(args[0])),
        "standby": lambda: standby(args[0], int(args[1])),
        "electing": lambda: electing(int(args[0])),
        "no-quorum": lambda: no_quorum(int(args[0])),
        "overloaded": lambda: overloaded(int(args[0]), float(args[1])),
        "denies": lambda: denying_master(int(args[0]), args[1]),
        "queueing": lambda: queueing_master(int(args[0]), float(args[1])),
        "slow": lambda: slow_master(int(args[0]), float(args[1])),
        "no-leases": lambda: master_without_leases(int(args[0]), *args[1:]),
    }
    behavior = factories[name]()
    behavior = replace(
        behavior, ttl_s=ttl_s, parks_requests=behavior.parks_requests and not rejects_long_polls
    )
    return replace(behavior, cluster=cluster_ids[0]) if cluster_ids else behavior


def configure_nodes(triad: ScriptedTriad, node_lines: list[str], ttl_s: float = 180.0) -> None:
    """Apply lines of the form ``[SECONDS] NODE BEHAVIOR``, immediately or at the given time."""
    for text in node_lines:
        tokens = text.split()
        if tokens[0][0].isdigit():
            triad.set_behavior_at(float(tokens[0]), tokens[1], parse_behavior(tokens[2:], ttl_s))
        else:
            triad.set_behavior(tokens[0], parse_behavior(tokens[1:], ttl_s))


def run_checkout_scenario(node_lines: list[str], options: dict[str, str]) -> list[str]:
    """Run one checkout against scripted nodes. Return a line per request, then the outcome."""
    triad = ScriptedTriad(
        # The client's random number generator always returns this value.
        random=float(options.get("random", 0)),
        servers=options.get("servers", "27000@lic1,27001@lic2,27002@lic3"),
    )
    # "known=primary@7" means that the client already knows this master and term.
    if "known" in options:
        role, _, term = options["known"].partition("@")
        triad.set_known_master(role, int(term))
    configure_nodes(triad, node_lines)
    try:
        grant = triad.checkout(
            timeout_s=float(options.get("timeout", 10)), wait_s=float(options.get("wait", 0))
        ).grant
        outcome = f"granted by {grant.node} in term {grant.term}"
    except PalError as error:
        # If a server may have granted the request after all, the client must cancel its ID.
        outcome = f"{type(error).__name__}: {error}" + (
            "\n(the id is given up)" if triad.progress.may_hold_seats else ""
        )
    # No scenario may make the client flood the servers.
    assert triad.peak_request_rate() <= MAX_REQUESTS_PER_S
    return [*triad.trace, f"{triad.elapsed_s:8.3f} {outcome}"]


def run_renewal_scenario(node_lines: list[str], options: dict[str, str]) -> list[str]:
    """Renew leases against scripted nodes, and return a timeline of the requests and events.

    The last line counts the leases that are still valid.
    """
    ttl_s = float(options.get("ttl", 180))
    renewer = SimulatedLeaseRenewer(ttl_s=ttl_s, random=float(options.get("random", 0)))
    renewer.add_leases(
        *(f"id-{number}" for number in range(1, 1 + int(options.get("leases", 1)))),
        reacquire=options.get("reacquire") != "never",
    )
    configure_nodes(renewer.triad, node_lines, ttl_s)
    renewer.advance_to(float(options["until"]))
    assert renewer.triad.peak_request_rate() <= MAX_REQUESTS_PER_S
    event_lines = []
    for at, event in renewer.events:
        detail = ""
        if isinstance(event, Suspect):
            detail = f", {event.expires_in_s:.2f} s left"
        elif isinstance(event, Lost):
            detail = f": {event.reason}"
        elif isinstance(event, Reacquired):
            detail = ", the same seat" if event.same_seat else ", another seat"
        event_lines.append(
            f"{at:8.3f} -> {type(event).__name__} {getattr(event, 'lease_id', '')}{detail}"
        )
    records = list(renewer.leases._records.values())
    valid_count = sum(record.is_valid(renewer.runner.now) for record in records)
    lines = sorted(renewer.triad.trace + event_lines, key=lambda text: float(text.split()[0]))
    return [*lines, f"{float(options['until']):8.3f} {valid_count} of {len(records)} held"]


def read_scenarios(path: Path) -> Iterator[tuple[str, str, str]]:
    """Yield (title, command and input, expected output) for each scenario in a file."""
    for block in path.read_text("utf-8").strip("\n").split("\n\n"):
        header, _, expected = block.partition("\n----\n")
        lines = header.split("\n")
        title = [text for text in lines if text.startswith("#")]
        yield "\n".join(title), "\n".join(lines[len(title) :]), expected


def run_scenario(scenario: str) -> str:
    """Run the command on the scenario's first line, and return its output."""
    command, *node_lines = scenario.split("\n")
    verb, *tokens = command.split()
    options = dict(token.split("=", 1) for token in tokens)
    return "\n".join(
        {"checkout": run_checkout_scenario, "renew": run_renewal_scenario}[verb](
            node_lines, options
        )
    )


@pytest.mark.parametrize("path", SCENARIO_FILES, ids=lambda path: path.stem)
def test_request_timeline_matches_scenario_file(path: Path) -> None:
    """Each scenario scripts node failures, and lists the requests that the client must send."""
    results = [
        (title, scenario, expected, run_scenario(scenario))
        for title, scenario, expected in read_scenarios(path)
    ]
    if REWRITE:
        path.write_text(
            "\n\n".join(
                f"{title}\n{scenario}\n----\n{actual}" for title, scenario, _, actual in results
            )
            + "\n",
            "utf-8",
        )
    for title, _, expected, actual in results:
        assert actual == expected, f"{path.name}: {title}"


def test_scenarios_exist_and_have_titles() -> None:
    """If the scenario files were moved, the test that runs them would check nothing."""
    titles = [title for path in SCENARIO_FILES for title, _, _ in read_scenarios(path)]
    assert len(titles) >= 20
    assert all(titles)
