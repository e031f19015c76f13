"""Run the failover scenarios of this folder: a command, its input, ``----``, and every request.

An empty line separates scenarios; lines that start with ``#`` before a scenario are its title.
Commands:

- ``checkout [timeout=S] [wait=S] [known=NODE@TERM] [random=X] [servers=TEXT]``: one checkout;
  without ``known`` the client knows no master;
- ``keep until=S [ttl=S] [leases=N] [reacquire=never] [random=X]``: renew leases that the primary
  granted in term 7 at 0.

The input is lines ``[SECONDS] NODE PART``. Parts: ``down``, ``frozen``, ``garbage``, ``master
TERM``, ``standby MASTER TERM``, ``electing TERM``, ``no-quorum TERM``, ``overloaded TERM SECONDS``,
``denies TERM PROBLEM``, ``line TERM SECONDS``, ``slow TERM SECONDS``, ``forgetful TERM [PROBLEM]``
(a master without leases, which refuses claims with PROBLEM). ``hasty`` before a part: the node
parks no request. ``cluster=ID`` after a part: the node belongs to another cluster.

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
from tests.support.simulated.renewal import SimulatedRenewer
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
    unrelated_service,
)
from tests.support.simulated.scripted_triad import standby as follows

REWRITE = bool(os.environ.get("PALCLIENT_REWRITE"))
FILES = sorted(Path(__file__).parent.glob("*.txt"))
STORM = 8  # requests to one address in one second


def line(term: int, poll_s: float) -> NodeBehavior:
    """A master with a full pool and a queue."""
    return master(
        term,
        lambda _part, call, _now: ScriptedResponse(
            status=202, body={"id": lease_ids_of(call)[0], "position": 1, "of": 1, "poll_s": poll_s}
        ),
    )


def slow(term: int, answer_s: float) -> NodeBehavior:
    """A master behind a network with this latency."""
    usual = master(term)

    def serve(part: NodeBehavior, call: PendingRequest, now: float) -> ScriptedResponse:
        assert usual.serve is not None
        return replace(usual.serve(part, call, now), after_s=answer_s)

    return replace(usual, serve=serve)


def forgetful(term: int, denial: str = "") -> NodeBehavior:
    """A master without leases; ``denial`` says how it refuses to grant one again."""
    usual = denying_master(term, denial, detail="All seats are taken.") if denial else master(term)

    def serve(part: NodeBehavior, call: PendingRequest, now: float) -> ScriptedResponse:
        assert usual.serve is not None
        if request_kind(call) == "renewals":
            return ScriptedResponse(
                body={
                    "results": {
                        lease_id: problem_body("lease-unknown") for lease_id in lease_ids_of(call)
                    },
                    "waited_s": 0.0,
                }
            )
        return usual.serve(part, call, now)

    return replace(usual, serve=serve)


def part_of(words: list[str], ttl_s: float) -> NodeBehavior:
    """Build the behavior that a line of a scenario names."""
    is_hasty = words[0] == "hasty"
    name, *rest = words[is_hasty:]
    cluster = [word.partition("=")[2] for word in rest if word.startswith("cluster=")]
    rest = [word for word in rest if not word.startswith("cluster=")]
    parts: dict[str, Callable[[], NodeBehavior]] = {
        "down": down,
        "frozen": frozen,
        "garbage": unrelated_service,
        "master": lambda: master(int(rest[0])),
        "standby": lambda: follows(rest[0], int(rest[1])),
        "electing": lambda: electing(int(rest[0])),
        "no-quorum": lambda: no_quorum(int(rest[0])),
        "overloaded": lambda: overloaded(int(rest[0]), float(rest[1])),
        "denies": lambda: denying_master(int(rest[0]), rest[1]),
        "line": lambda: line(int(rest[0]), float(rest[1])),
        "slow": lambda: slow(int(rest[0]), float(rest[1])),
        "forgetful": lambda: forgetful(int(rest[0]), *rest[1:]),
    }
    part = parts[name]()
    part = replace(part, ttl_s=ttl_s, parks_requests=part.parks_requests and not is_hasty)
    return replace(part, cluster=cluster[0]) if cluster else part


def set_up(triad: ScriptedTriad, given: list[str], ttl_s: float = 180.0) -> None:
    """Run the nodes' behaviors at the times that the scenario gives."""
    for text in given:
        words = text.split()
        if words[0][0].isdigit():
            triad.set_behavior_at(float(words[0]), words[1], part_of(words[2:], ttl_s))
        else:
            triad.set_behavior(words[0], part_of(words[1:], ttl_s))


def played_checkout(given: list[str], options: dict[str, str]) -> list[str]:
    """Return the requests and the result of one checkout."""
    triad = ScriptedTriad(
        random=float(options.get("random", 0)),
        servers=options.get("servers", "27000@lic1,27001@lic2,27002@lic3"),
    )
    if "known" in options:
        name, _, term = options["known"].partition("@")
        triad.set_known_master(name, int(term))
    set_up(triad, given)
    try:
        grant = triad.checkout(
            timeout_s=float(options.get("timeout", 10)), wait_s=float(options.get("wait", 0))
        ).grant
        end = f"granted by {grant.node} in term {grant.term}"
    except PalError as error:
        end = f"{type(error).__name__}: {error}" + (
            "\n(the id is given up)" if triad.progress.may_hold_seats else ""
        )
    assert triad.peak_request_rate() <= STORM
    return [*triad.trace, f"{triad.elapsed_s:8.3f} {end}"]


def played_keep(given: list[str], options: dict[str, str]) -> list[str]:
    """Return the requests and events of the renewal flows."""
    ttl_s = float(options.get("ttl", 180))
    renewer = SimulatedRenewer(ttl_s=ttl_s, random=float(options.get("random", 0)))
    renewer.add_leases(
        *(f"id-{number}" for number in range(1, 1 + int(options.get("leases", 1)))),
        reacquire=options.get("reacquire") != "never",
    )
    set_up(renewer.triad, given, ttl_s)
    renewer.advance_to(float(options["until"]))
    assert renewer.triad.peak_request_rate() <= STORM
    events = []
    for at, event in renewer.events:
        more = ""
        if isinstance(event, Suspect):
            more = f", {event.expires_in_s:.2f} s left"
        elif isinstance(event, Lost):
            more = f": {event.reason}"
        elif isinstance(event, Reacquired):
            more = ", the same seat" if event.same_seat else ", another seat"
        events.append(f"{at:8.3f} -> {type(event).__name__} {getattr(event, 'lease_id', '')}{more}")
    records = list(renewer.leases._records.values())
    valid = sum(record.is_valid(renewer.runner.now) for record in records)
    lines = sorted(renewer.triad.trace + events, key=lambda text: float(text.split()[0]))
    return [*lines, f"{float(options['until']):8.3f} {valid} of {len(records)} held"]


def scenarios(path: Path) -> Iterator[tuple[str, str, str]]:
    """Yield title, command with input, and expected output of each scenario of a file."""
    for block in path.read_text("utf-8").strip("\n").split("\n\n"):
        before, _, expected = block.partition("\n----\n")
        lines = before.split("\n")
        title = [text for text in lines if text.startswith("#")]
        yield "\n".join(title), "\n".join(lines[len(title) :]), expected


def seen(scenario: str) -> str:
    """Return the actual output of a scenario."""
    command, *given = scenario.split("\n")
    verb, *words = command.split()
    options = dict(word.split("=", 1) for word in words)
    return "\n".join({"checkout": played_checkout, "keep": played_keep}[verb](given, options))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_failover_matches_its_scenario(path: Path) -> None:
    """Protocol, Parking."""
    results = [
        (title, scenario, expected, seen(scenario)) for title, scenario, expected in scenarios(path)
    ]
    if REWRITE:
        path.write_text(
            "\n\n".join(f"{title}\n{scenario}\n----\n{now}" for title, scenario, _, now in results)
            + "\n",
            "utf-8",
        )
    for title, _, expected, now in results:
        assert now == expected, f"{path.name}: {title}"


def test_scenarios_exist_and_have_a_title() -> None:
    """Guard against a moved folder, for which the test above would pass."""
    titles = [title for path in FILES for title, _, _ in scenarios(path)]
    assert len(titles) >= 20
    assert all(titles)
