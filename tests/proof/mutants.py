"""Plant a seeded sample of bugs with cosmic-ray, and print those that the tests do not notice.

``make mutants`` runs this. It covers the code that decides who gets a seat and who may log in, and
works on a copy of the source in ``build/mutants``.
"""

import argparse
import ast
import os
import random
import shlex
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

from cosmic_ray.commands import init
from cosmic_ray.mutating import mutate_and_test
from cosmic_ray.work_db import WorkDB, use_db

ROOT = Path(__file__).resolve().parents[2]
COPY = ROOT / "build" / "mutants"
PYTEST = [ROOT / ".venv/bin/python", "-m", "pytest", "-xq", "-m", "not slow", "-p", "no:xdist"]
LIMIT_S = 300

AREAS = {
    "seats": (
        0.65,
        ["palserver/licensing/[!u]*.py", "palserver/model/license_lines.py"],
        ["tests/palserver/licensing", "tests/palserver/test_lockouts.py"],
    ),
    "lines": (
        0.2,
        [
            "palclient/licenses/lines_of_day.py",
            "palclient/licenses/rivals.py",
            "palclient/licenses/file/packages.py",
            "palclient/licenses/file/supersede.py",
            "palclient/licenses/options/names.py",
        ],
        [
            "tests/palclient/licenses",
            "tests/palserver/licensing",
            "tests/palserver/test_renewals.py",
            "tests/palserver/test_rival_orders.py",
        ],
    ),
    "login": (
        0.15,
        ["palserver/console/app.py", "palserver/console/login.py", "palserver/wire/guard.py"],
        [
            "tests/palserver/wire",
            "tests/integration/palserver/test_login.py",
            "tests/integration/palserver/test_access_keys.py",
        ],
    ),
}
"""For each area: its share of the sample, its source, and its nearest tests."""


def list_places(patterns):
    """Return the possible mutations by their place, outside type annotations and decorators."""
    paths = sorted(path for pattern in patterns for path in Path().glob(pattern))
    inert = {path: list(list_inert(path)) for path in paths}
    places = defaultdict(list)
    with use_db(":memory:", WorkDB.Mode.create) as session:
        init(paths, session, {})
        for (each,) in (item.mutations for item in session.work_items):
            if not any(start <= each.start_pos < end for start, end in inert[each.module_path]):
                places[each.module_path, each.start_pos].append(each)
    return places


def list_inert(path):
    """Yield the start and the end of each annotation and decorator."""
    for node in ast.walk(ast.parse(path.read_bytes())):
        parts = [getattr(node, name, None) for name in ("annotation", "returns")]
        for part in filter(None, parts + getattr(node, "decorator_list", [])):
            yield (part.lineno, part.col_offset - 1), (part.end_lineno, part.end_col_offset)


def try_area(name, count, luck):
    """Print the survivors of an area. Each place is as likely, however many mutations it has."""
    _, patterns, tests = AREAS[name]
    command, places = shlex.join(map(str, PYTEST + tests)), list_places(patterns)
    subprocess.run(PYTEST + tests, stdout=subprocess.DEVNULL, check=True)
    chosen, survivors = sorted(luck.sample(sorted(places), min(count, len(places)))), 0
    for place in chosen:
        kinds = sorted(places[place], key=lambda each: each.operator_name)
        result = mutate_and_test([luck.choice(kinds)], command, LIMIT_S)
        if not result.is_killed:
            survivors += 1
            changed = [each for each in result.diff.splitlines()[3:] if each.startswith(("-", "+"))]
            print(f"{place[0]}:{place[1][0]}", *changed, sep="\n", flush=True)  # noqa: T201
    print(f"{name}: {survivors} of {len(chosen)} mutants survive.", flush=True)  # noqa: T201


def main():
    """Try each area."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("areas", nargs="*", help=f"of {', '.join(AREAS)}; by default all")
    parser.add_argument("--mutants", type=int, default=300)
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    shutil.rmtree(COPY, ignore_errors=True)
    for name in ("palclient", "palserver", "fakeserver", "tests", "docs"):
        shutil.copytree(ROOT / name, COPY / name)
    shutil.copy(ROOT / "pyproject.toml", COPY)
    os.chdir(COPY)
    os.environ["PYTHONPATH"] = str(COPY)
    for name in given.areas or AREAS:
        try_area(name, round(given.mutants * AREAS[name][0]), random.Random(given.seed))


if __name__ == "__main__":
    sys.exit(main())
