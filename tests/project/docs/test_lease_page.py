"""The transition table in docs/explanation/lease-lifecycle.md is generated from the code.

Set ``PALCLIENT_REWRITE=1`` to regenerate it, then review the diff.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from palclient.core.lease_states import TRANSITIONS, LeaseEvent, LeasePhase

PAGE = Path(__file__).resolve().parents[3] / "docs" / "explanation" / "lease-lifecycle.md"
TABLE = re.compile(r"^\| event \| `HELD`.*?\n(?=\n)", flags=re.MULTILINE | re.DOTALL)


def render_transition_table() -> str:
    """Return the lease state machine in Markdown, with a row per event and a column per phase."""
    rows = [
        ["event", *(f"`{phase.name}`" for phase in LeasePhase)],
        ["---" for _ in range(1 + len(LeasePhase))],
        *(
            [event.value, *(transition_cell(phase, event) for phase in LeasePhase)]
            for event in LeaseEvent
        ),
    ]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def transition_cell(phase: LeasePhase, event: LeaseEvent) -> str:
    """Return the table cell for the next phase. It is empty if there is no such transition."""
    next_phase = TRANSITIONS.get((phase, event))
    if next_phase is None:
        return ""
    return "stays" if next_phase is phase else f"`{next_phase.name}`"


def test_generated_transition_table_is_up_to_date() -> None:
    page = PAGE.read_text("utf-8")
    if os.environ.get("PALCLIENT_REWRITE"):
        page = TABLE.sub(lambda _: render_transition_table(), page)
        PAGE.write_text(page, "utf-8", newline="\n")
    assert TABLE.findall(page) == [render_transition_table()], (
        f"{PAGE.name} is outdated. Rerun with PALCLIENT_REWRITE=1."
    )


def test_every_lease_phase_and_event_is_documented() -> None:
    """Each needs a row in a table other than the generated transition table."""
    page = TABLE.sub("", PAGE.read_text("utf-8"))
    rows = set(re.findall(r"^\| `?([^`|]+?)`? \|", page, flags=re.MULTILINE))
    assert {phase.name for phase in LeasePhase} <= rows, f"Describe the phase in {PAGE.name}."
    assert {event.value for event in LeaseEvent} <= rows, f"Describe the event in {PAGE.name}."
