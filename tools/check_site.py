"""Check that the search of the built site finds every error, number, exit code and check.

The site's own search runs in Node.js. Without Node.js nothing is checked, and a line says so.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import palclient
from palclient.cli.exit_codes import ExitCode
from palclient.diagnosis.checks import CHECKS
from palserver.model.problems import PROBLEMS

SEARCH = Path(__file__).with_name("search_site.js")
SEARCH_LIMIT_S = 60


def pages_by_query() -> dict[str, str]:
    """Return what people search for, and the page that has to be the best result or the next."""
    errors = [
        value
        for name in palclient.__all__
        if isinstance(value := getattr(palclient, name), type)
        and issubclass(value, palclient.PalError)
    ]
    raised = {error.code for error in errors if error.code is not None}
    expected = {str(problem.code): "reference/" for problem in PROBLEMS.values()}
    expected |= {str(number): "reference/errors" for number in raised}
    expected |= {f"exit code {code.value}": "reference/errors#exit-codes" for code in ExitCode}
    expected |= {error.__name__: "reference/errors#classes" for error in errors}
    return expected | {kind.code: "reference/doctor" for kind, _ in CHECKS}


def main(site: str) -> int:
    """Search for each of them; return 1 if one is not found."""
    node = shutil.which("node")
    if node is None:
        print("The search was not checked: Node.js is not installed.")
        return 0
    expected = pages_by_query()
    done = subprocess.run(
        [node, SEARCH, site, *expected],
        capture_output=True,
        text=True,
        timeout=SEARCH_LIMIT_S,
        check=True,
    )
    missing = [
        query
        for (query, page), results in zip(expected.items(), json.loads(done.stdout), strict=True)
        if not any(result.startswith(page) for result in results)
    ]
    if missing:
        print(f"The search of {site} does not find: {', '.join(missing)}", file=sys.stderr)
        return 1
    print(f"The search finds all {len(expected)} errors, numbers and codes.")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
