"""``make mutants``: plant a seeded sample of bugs with cosmic-ray, and print those that survive.

The tests first run on the unmodified source, to trace which lines each of them executes. A mutant
then runs only against the tests that reach it. Tests marked "slow" or "long" never run.

Subprocesses cannot be traced, so a test that would have caught the mutant may be skipped. A timeout
counts as a kill, but is listed, since a busy machine can also cause it. If the tests cannot run,
for example because of a broken import, the mutant is listed as an error and not counted.

Options of the make target:

- ``AREAS='loans palclient/formats/ini.py'``: named areas (see areas.py), source files or
  directories. The default is all named areas.
- ``TESTS=tests/unit/palclient``: test files or directories to use instead of the related tests.
- ``MUTANTS=40``, ``SEED=1``: the number of mutants per area, and the seed of the sample.

On Linux, mutants run in a bubblewrap sandbox, which ``make`` installs if micromamba is available.
They cannot see your files, and can only write to the source copy and temporary directories. The
``redirect`` code rewrites files, so it is never mutated without the sandbox.
"""

import argparse
import ast
import difflib
import json
import random
import sys
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path
from statistics import mean

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names

from tools.mutation.areas import AREAS, resolve_area
from tools.mutation.workspace import (
    COPY,
    KILLED_EXIT_CODE,
    TIMEOUT_EXIT_CODE,
    TRACE_FILE,
    Workspace,
)

# A time limit is a multiple of the traced duration, plus a margin for a busy machine.
TIMEOUT_FACTOR = 3
TEST_MARGIN_S = 5
PROCESS_MARGIN_S = 60
OUTCOMES = {0: "survived", KILLED_EXIT_CODE: "killed", TIMEOUT_EXIT_CODE: "timed out"}

# A mutant of this code could search the whole disk, and rewrite the files that it finds.
SANDBOX_ONLY = (
    "palclient/redirect/",
    "palclient/cli/redirect/",
    "palclient/platforms/atomic_write.py",
)


def find_ignored_ranges(code):
    """Yield the start and end of each type annotation and decorator, which are not mutated."""
    for node in ast.walk(ast.parse(code)):
        annotations = [getattr(node, name, None) for name in ("annotation", "returns")]
        for part in filter(None, annotations + getattr(node, "decorator_list", [])):
            yield (part.lineno, part.col_offset - 1), (part.end_lineno, part.end_col_offset)


def find_mutations(code):
    """Yield ((line, column), operator, occurrence) for each way that cosmic-ray can mutate code."""
    ignored_ranges = list(find_ignored_ranges(code))
    nodes = list(ast_nodes(get_ast(code)))
    for operator_class in map(get_operator, sorted(operator_names())):
        if operator_class.arguments():
            continue  # This operator needs project-specific configuration.
        operator = operator_class()
        positions = (start for node in nodes for start, _ in operator.mutation_positions(node))
        for occurrence, position in enumerate(positions):
            if not any(start <= position < end for start, end in ignored_ranges):
                yield position, operator, occurrence


def sample_mutants(code_by_source, count, rng):
    """Return (source path, line, mutated code) tuples. Every position is equally likely."""
    mutations = defaultdict(list)
    for source, code in code_by_source.items():
        for position, operator, occurrence in find_mutations(code):
            mutations[source, position].append((operator, occurrence))
    mutants = []
    for source, position in rng.sample(sorted(mutations), len(mutations)):
        operator, occurrence = rng.choice(mutations[source, position])
        mutated_code = mutate_code(code_by_source[source], operator, occurrence)
        # cosmic-ray mistakes the * before keyword-only parameters for an operator.
        with suppress(SyntaxError):
            ast.parse(mutated_code)
            mutants.append((source, position[0], mutated_code))
        if len(mutants) == count:
            break
    return sorted(mutants)


def trace_tests(workspace, areas):
    """Run the areas' tests without a mutant. Return each passing test's duration and lines."""
    sources = [source for area in areas for source in area.sources]
    test_files = sorted({file for area in areas for file in area.tests})
    print(f"Tracing {len(test_files)} test file(s).", flush=True)
    workspace.reset({"sources.json": json.dumps(sources).encode()})
    exit_code, output = workspace.run_pytest(["--trace-sources=sources.json", *test_files])
    if exit_code not in {0, 1} or not (COPY / TRACE_FILE).exists():
        sys.exit(f"{output}\npytest could not run the tests, even without a mutant.")
    if exit_code == 1:
        print(f"{output}\nIgnoring the tests that fail without a mutant.", flush=True)
    return json.loads((COPY / TRACE_FILE).read_bytes())


def file_of(test_id):
    return test_id.partition("::")[0]


def select_tests(traces, source, code, line):
    """Return the IDs of the tests that execute the statement at ``line``, or all if unknown.

    Tracing misses code that runs at import time, and modules that only run in subprocesses.
    """
    *parents, statement = (
        node
        for node in ast.walk(ast.parse(code))
        if isinstance(node, ast.stmt) and node.lineno <= line <= node.end_lineno
    )
    is_in_function = any(
        isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) for node in parents
    )
    if not is_in_function or not any(source in trace["lines"] for trace in traces.values()):
        return list(traces)
    lines = set(range(statement.lineno, statement.end_lineno + 1))
    return [
        test_id
        for test_id, trace in traces.items()
        if lines.intersection(trace["lines"].get(source, ()))
    ]


def split_into_batches(test_ids, traces, source):
    """Yield the tests of the two most promising files, then the rest.

    Most mutants fail the first batch, which saves collecting the other files. The module's own
    test file comes first, followed by the files with the fastest tests.
    """
    tests_by_file = defaultdict(list)
    for test_id in sorted(test_ids, key=lambda test_id: traces[test_id]["duration_s"]):
        tests_by_file[file_of(test_id)].append(test_id)

    def priority(file):
        is_mirror = Path(file).name == f"test_{Path(source).name}"
        return not is_mirror, mean(traces[test_id]["duration_s"] for test_id in tests_by_file[file])

    files = sorted(tests_by_file, key=priority)
    for batch in filter(None, (files[:2], files[2:])):
        yield [test_id for file in batch for test_id in tests_by_file[file]]


def run_mutant(workspace, source, mutated_code, test_ids, traces):
    """Run tests against a mutant until one fails. Return the outcome and pytest's output."""
    for batch in split_into_batches(test_ids, traces, source):
        durations_s = [traces[test_id]["duration_s"] for test_id in batch]
        test_timeout_s = TEST_MARGIN_S + TIMEOUT_FACTOR * max(durations_s)
        files = sorted(set(map(file_of, batch)))
        workspace.reset({source: mutated_code.encode(), "batch.json": json.dumps(batch).encode()})
        exit_code, output = workspace.run_pytest(
            ["--select-tests=batch.json", f"--timeout={test_timeout_s}", *files],
            timeout_s=PROCESS_MARGIN_S + TIMEOUT_FACTOR * sum(durations_s),
        )
        if exit_code:
            return OUTCOMES.get(exit_code, "error"), output
    return "survived", ""


def run_area(workspace, area, traces, count, rng):
    """Test a sample of mutants, print those that no test failed on, and count the outcomes."""
    traces = {test_id: trace for test_id, trace in traces.items() if file_of(test_id) in area.tests}
    code_by_source = {source: workspace.snapshot[source].decode() for source in area.sources}
    outcomes = Counter()
    for source, line, mutated_code in sample_mutants(code_by_source, count, rng):
        code = code_by_source[source]
        test_ids = select_tests(traces, source, code, line) if area.is_traced else list(traces)
        outcome, output = run_mutant(workspace, source, mutated_code, test_ids, traces)
        outcomes[outcome] += 1
        if outcome != "killed":
            print(f"{source}:{line}: {outcome} ({len(test_ids)} tests selected)")
            diff = list(difflib.unified_diff(code.splitlines(), mutated_code.splitlines(), n=0))
            print(*diff[3:], sep="\n", flush=True)  # without the three header lines
        if outcome == "error":
            print(*output.strip().splitlines()[-5:], sep="\n", flush=True)
    return outcomes


def main():
    """Test the mutants of each area or path on the command line, and print a summary of each."""
    parser = argparse.ArgumentParser(
        prog="make mutants",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("areas", nargs="*", help=f"source paths, or any of: {', '.join(AREAS)}")
    parser.add_argument("--tests", action="append", help="a test file or directory; repeatable")
    parser.add_argument("--mutants", type=int, default=40, help="number of mutants per area")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if options.mutants < 1:
        parser.error(f"MUTANTS must be at least 1, got {options.mutants}")
    areas = {name: resolve_area(name, options.tests) for name in options.areas or AREAS}

    workspace = Workspace()
    if not workspace.sandbox_command:
        for name, area in list(areas.items()):
            if any(source.startswith(SANDBOX_ONLY) for source in area.sources):
                message = f"Cannot mutate {name} without a sandbox. It requires bubblewrap (Linux)."
                if options.areas:
                    sys.exit(message)
                print(message, file=sys.stderr)
                del areas[name]
        print("Warning: bubblewrap is unavailable, so mutants are not sandboxed.", file=sys.stderr)

    traces = trace_tests(workspace, areas.values())
    for name, area in areas.items():
        outcomes = run_area(workspace, area, traces, options.mutants, random.Random(options.seed))
        killed = outcomes["killed"] + outcomes["timed out"]
        print(
            f"{name}: killed {killed} of {killed + outcomes['survived']} mutants"
            f" ({outcomes['timed out']} by timeout). Errors, not counted: {outcomes['error']}.",
            flush=True,
        )


if __name__ == "__main__":
    main()
