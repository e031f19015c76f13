"""Check that the documentation site's search finds every error, exit code and doctor check.

The site's search code runs in Node.js. Without Node.js, the check is skipped with a message.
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

SEARCH_SCRIPT = Path(__file__).with_name("search_site.js")
SEARCH_TIMEOUT_S = 60


def pages_by_query() -> dict[str, str]:
    """Map each search query to the page that must be among its top results."""
    errors = [
        value
        for name in palclient.__all__
        if isinstance(value := getattr(palclient, name), type)
        and issubclass(value, palclient.PalError)
    ]
    error_codes = {error.code for error in errors if error.code is not None}
    expected = {str(problem.code): "reference/" for problem in PROBLEMS.values()}
    expected |= {str(number): "reference/errors" for number in error_codes}
    expected |= {f"exit code {code.value}": "reference/errors#exit-codes" for code in ExitCode}
    expected |= {error.__name__: "reference/errors#classes" for error in errors}
    return expected | {kind.code: "reference/doctor" for kind, _ in CHECKS}


def main(site: str) -> int:
    """Run every query against the built site. Return 1 if an expected page is not found."""
    node = shutil.which("node")
    if node is None:
        print("The search was not checked: Node.js is not installed.")
        return 0
    expected = pages_by_query()
    process = subprocess.run(
        [node, SEARCH_SCRIPT, site, *expected],
        capture_output=True,
        text=True,
        timeout=SEARCH_TIMEOUT_S,
        check=True,
    )
    missing = [
        query
        for (query, page), results in zip(expected.items(), json.loads(process.stdout), strict=True)
        if not any(result.startswith(page) for result in results)
    ]
    if missing:
        print(f"The search of {site} does not find: {', '.join(missing)}", file=sys.stderr)
        return 1
    print(f"The search finds all {len(expected)} errors, numbers and codes.")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
