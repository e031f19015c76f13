"""Plant a seeded sample of bugs with cosmic-ray, and print those that the tests do not notice.

``make mutants`` runs this, on a copy of the source in ``build/mutants``. Only the tests of
``make test`` count. A first run of an area's tests shows which of them reach each line, so that a
mutant meets only those, the fastest first.
"""

import argparse
import ast
import json
import os
import random
import shlex
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

from cosmic_ray.commands import init
from cosmic_ray.mutating import mutate_and_test
from cosmic_ray.work_db import WorkDB, use_db

ROOT = Path(__file__).resolve().parents[2]
COPY = ROOT / "build" / "mutants"
PYTEST = [str(ROOT / ".venv/bin/python"), "-m", "pytest", "-q", "-p", "no:xdist"]
PYTEST += ["-m", "not slow and not long"]
LIMIT_S = 300


class Area(NamedTuple):
    """Patterns for source files, and for their nearest tests, which ``make test`` must run.

    ``is_traced`` is False if the tests run the source in other processes. All tests then meet each
    mutant.
    """

    sources: list[str]
    tests: list[str]
    is_traced: bool = True


CLIENT_TESTS = [
    "tests/unit/palclient/client",
    "tests/simulation/client/test_following.py",
    "tests/simulation/client/test_changed_settings.py",
    "tests/simulation/client/test_options.py",
    "tests/simulation/borrowing",
    "tests/simulation/client/test_moving.py",
    "tests/integration/licenses/test_sources.py",
]
AREAS = {
    "seats": Area(
        ["palserver/licensing/**/[!u]*.py", "palserver/model/license_lines.py"],
        ["tests/unit/palserver/licensing", "tests/unit/palserver/config/changes/test_lockouts.py"],
    ),
    "lines": Area(
        [
            "palclient/licenses/active_lines.py",
            "palclient/licenses/overlapping_orders.py",
            "palclient/licenses/file/packages.py",
            "palclient/licenses/file/supersede.py",
            "palclient/licenses/options/names.py",
        ],
        [
            "tests/unit/palclient/licenses",
            "tests/unit/palserver/licensing",
            "tests/unit/palserver/config/files/test_renewals.py",
            "tests/unit/palserver/config/files/test_overlapping_orders.py",
        ],
    ),
    "login": Area(
        ["palserver/console/app.py", "palserver/console/login.py", "palserver/wire/guard.py"],
        [
            "tests/unit/palserver/wire",
            "tests/integration/palserver/test_login.py",
            "tests/integration/palserver/test_access_keys.py",
        ],
        is_traced=False,
    ),
    "following": Area(
        ["palclient/client/rerouting.py", "palclient/client/config_monitor.py"], CLIENT_TESTS
    ),
    "moving": Area(["palclient/client/sources/switching.py"], CLIENT_TESTS),
    "loans": Area(
        ["palclient/client/sources/borrowed/*.py"],
        [*CLIENT_TESTS, "tests/integration/borrowing/test_borrow*.py"],
    ),
    "kept-keys": Area(
        ["palclient/keys/*.py", "palclient/client/sources/local/ke*.py"],
        ["tests/unit/palclient/keys", "tests/integration/licenses/test_key_renewal.py"],
    ),
    "triad-keys": Area(
        ["palserver/triad/admin/key_rotation.py", "palserver/triad/etcd/key_certificates.py"],
        [
            "tests/unit/palserver/triad/admin/test_key_*.py",
            "tests/unit/palserver/triad/managed_etcd/test_without_settings.py",
        ],
    ),
}


def expand(patterns):
    """Return the paths that match. A pattern without a match ends the run: its file has moved."""
    found = [
        sorted(Path().glob(pattern)) or sys.exit(f"No file is {pattern}.") for pattern in patterns
    ]
    return [path.as_posix() for paths in found for path in paths]


def list_places(patterns):
    """Return the possible mutations by their place, outside type annotations and decorators."""
    paths = [Path(name) for name in expand(patterns)]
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


def trace(areas):
    """Run the tests of these areas. Return the lines that each reaches, the fastest test first."""
    sources = expand(pattern for area in areas for pattern in area.sources)
    tests = dict.fromkeys(expand(pattern for area in areas for pattern in area.tests))
    variables = {"REACH_SOURCES": json.dumps(sources), "REACH_RESULT": "reach.json"}
    command = [*PYTEST, "-p", "tools.mutation.trace_plugin", *tests]
    done = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    if done.returncode:
        print(f"These fail without a mutant:\n{done.stdout}{done.stderr}", flush=True)
    if done.returncode not in {0, 1}:  # with 1, the other tests have run
        sys.exit(done.returncode)
    return json.loads(Path("reach.json").read_bytes())


def select_tests(area, reached, place):
    """Return the tests of an area that run the statement at a place."""
    path, (line, _) = place
    folders = tuple(expand(area.tests))
    tests = [test for test in reached if test.startswith(folders)]
    around = [
        node
        for node in ast.walk(ast.parse(path.read_bytes()))
        if isinstance(node, ast.stmt) and node.lineno <= line <= node.end_lineno
    ]
    # What is outside functions runs once, at the import, and may matter to each test.
    if not area.is_traced or not any(
        isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) for node in around[:-1]
    ):
        return tests
    statement = around[-1]
    lines = {f"{path.as_posix()}:{n}" for n in range(statement.lineno, statement.end_lineno + 1)}
    return [test for test in tests if not lines.isdisjoint(reached[test])]


def try_area(name, count, luck, reached):
    """Print the survivors of an area. Each place is as likely, however many mutations it has."""
    places = list_places(AREAS[name].sources)
    chosen, survivors = sorted(luck.sample(sorted(places), min(count, len(places)))), 0
    for place in chosen:
        mutation = luck.choice(sorted(places[place], key=lambda each: each.operator_name))
        tests = select_tests(AREAS[name], reached, place)
        Path("selected.txt").write_text("\n".join(tests), encoding="utf-8")
        command = [*PYTEST, "-x", "--timeout=60", "@selected.txt"] if tests else ["true"]
        result = mutate_and_test([mutation], shlex.join(command), LIMIT_S)
        if "no tests ran" in (result.output or ""):
            sys.exit(f"pytest does not find a test of {COPY}/selected.txt. Is its id random?")
        if not result.is_killed:
            survivors += 1
            changed = [each for each in result.diff.splitlines()[3:] if each.startswith(("-", "+"))]
            title = f"{place[0]}:{place[1][0]}, which {len(tests)} tests reach"
            print(title, *changed, sep="\n", flush=True)
    killed = len(chosen) - survivors
    print(f"{name}: {killed} of {len(chosen)} mutants are killed.", flush=True)


def main():
    """Try each area."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("areas", nargs="*", help=f"of {', '.join(AREAS)}; by default all")
    parser.add_argument("--mutants", type=int, default=40, help="for each area")
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    if unknown := set(given.areas) - set(AREAS):
        parser.error(f"there is no area {min(unknown)}; there are {', '.join(AREAS)}")
    shutil.rmtree(COPY, ignore_errors=True)
    for name in "palclient palserver fakeserver tests benchmarks tools docs examples".split():
        shutil.copytree(ROOT / name, COPY / name)
    for name in ("pyproject.toml", "pytest_palclient.py"):
        shutil.copy(ROOT / name, COPY)
    os.chdir(COPY)
    os.environ["PYTHONPATH"] = str(COPY)
    names = given.areas or AREAS
    reached = trace([AREAS[name] for name in names])
    for name in names:
        try_area(name, given.mutants, random.Random(given.seed), reached)


if __name__ == "__main__":
    sys.exit(main())
