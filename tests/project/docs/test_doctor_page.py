"""The list of checks in docs/reference/doctor.md is generated from their definitions.

Set ``PALCLIENT_REWRITE=1`` to regenerate it, then review the diff.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from palclient.diagnosis.catalog import CheckDefinition
from palclient.diagnosis.checks import CHECKS

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "doctor.md"
GENERATED_SECTION = re.compile(r"(?<=<!-- checks -->\n).*?(?=<!-- end -->)", re.DOTALL)
HEADER = "| Code | Name | Checks that | Failures | Warnings |\n|---|---|---|---|---|\n"


def render_check_row(check: CheckDefinition) -> str:
    """Return a check's table row, with the reasons for which it fails or warns."""
    cells = [check.code, check.name, check.subject]
    for verdict in ("failure", "warning"):
        names = dict.fromkeys(
            f"`{reason.reported_as or name}`"
            for name, reason in check.reasons.items()
            if reason.verdict.value == verdict
        )
        cells.append(", ".join(names))
    return f"| {' | '.join(cells)} |\n"


def test_generated_list_of_doctor_checks_is_up_to_date() -> None:
    page = PAGE.read_text("utf-8")
    regenerated = GENERATED_SECTION.sub(
        lambda _: HEADER + "".join(render_check_row(check) for check, _ in CHECKS), page
    )
    if os.environ.get("PALCLIENT_REWRITE"):
        PAGE.write_text(regenerated, "utf-8", newline="\n")
        page = regenerated
    assert regenerated == page, f"{PAGE.name} is outdated. Rerun with PALCLIENT_REWRITE=1."
    assert page.count("\n| PAL-D") == len(CHECKS), (
        f"Keep all checks in {PAGE.name} between <!-- checks --> and <!-- end -->."
    )
