"""How the CPU time and the memory of the commands grow with the files that they read."""

import gc
import os
import statistics
import tempfile
import time
import tracemalloc
from contextlib import chdir, redirect_stderr, redirect_stdout
from pathlib import Path

from benchmarks.pairs import Figure
from palclient import cli
from palclient.cli.redirect.path_lists import read_path_list
from tests.support.simulated.dispatcher import DispatcherHarness

SMALL = 200
SERVER = "SERVER a ANY 27000\nVENDOR acme\n"
FEATURE = "FEATURE tool_# acme 1.0 permanent 5 SIGN=0\n"
USERS = "Users of f#: (Total of 9 licenses issued; Total of 1 license in use)\n"
USER = "    u# pc# :0 (v1) (a/1 #), start Mon 3/2 8:00\n"
DOWN = "License server status: 1@a\na: license server UP (MASTER)\nVendor daemon status:\nv: DOWN\n"
ROW = '{"path": "pc#.ini", "status": "failed", "why": ""}'

ONE = {"a": (FEATURE.replace("_#", ""), "", "")}


def _read_list():
    assert len(read_path_list("a", creates=True)) >= Path("a").read_bytes().count(b".ini")


def _check_out():
    master = DispatcherHarness(Path("a").read_text("utf-8"), Path("b").read_text("utf-8"))
    for user in ("ann", "bob"):
        assert master.checkout(user, user, "tool", version="1.0") == 201


# The command, or a function. Each file has a head, a repeated part and an end.
CASES = {
    "list": (_read_list, {"a": ("", "pc#.ini\n", "")}),
    "CSV report": (_read_list, {"a": ("path,status\n", "pc#.ini,failed\n", "")}),
    "JSON report": (_read_list, {"a": ('{"files": [', ROW + ",\n", ROW + "]}")}),
    "lmstat users": ("status --from a --json", {"a": (USERS + "floating license\n", USER, "")}),
    "filtered lmstat": ("status --from a --json", {"a": (USERS, USER, "")}),
    "lmstat vendors": (
        "status --from a --lmstat",
        {"a": (DOWN, USERS + '"f#" v1, vendor: v#\n', "")},
    ),
    "appended lmstat": ("status --from a", {"a": ("", DOWN, "")}),
    "INI file": ("config --ini a", {"a": ("[A]\nSERVERNAME=1@a\n", "[s#]\nTLS=yes\n", "")}),
    "INI sections": ("redirect --to 2@b --dry-run a", {"a": ("", "[s#]\nSERVERNAME=1@a\n", "")}),
    "license": ("license lint a", {"a": (SERVER, FEATURE, "")}),
    "options, unknown features": (
        "license lint a --options b",
        {"a": (SERVER, FEATURE, ""), "b": ("", "INCLUDE tool_#x USER u\n", "")},
    ),
    "options, one group": ("license lint a", {"a": ("", "GROUP g u#\n", "")}),
    "server, groups": (
        _check_out,
        ONE | {"b": ("MAX 1 tool GROUP ALL_GROUPS\n", "GROUP g# u#\n", "")},
    ),
    "server, members": (
        _check_out,
        ONE | {"b": ("EXCLUDE tool GROUP g\nGROUP g", " u# v# w#", "")},
    ),
    "server, versions": (
        _check_out,
        {"a": ("", "INCREMENT tool acme 0.# permanent 5\n", ONE["a"][0]), "b": ("", "", "")},
    ),
}


def growth(rounds):
    """Measure each case, and the same with ten times the input."""
    figures = []
    with (
        tempfile.TemporaryDirectory() as folder,
        chdir(folder),
        open(os.devnull, "w", encoding="utf-8") as null,
        redirect_stdout(null),
        redirect_stderr(null),
    ):
        for name, case in CASES.items():
            _measure(_cpu_s, *case, 1)  # imports
            for what, cost, count in (("CPU", _cpu_s, min(rounds, 5)), ("memory", _peak_bytes, 1)):
                ratio = statistics.median(
                    _measure(cost, *case, 10 * SMALL) / _measure(cost, *case, SMALL)
                    for _ in range(count)
                )
                title = f"{name}, 10 times the input: {what}"
                figures.append(Figure(what=title, ours=round(ratio, 1), unit="x", goal="12"))
    return figures


def _measure(cost, command, files, count):
    for name, (head, part, end) in files.items():
        parts = (part.replace("#", f"{number:06}") for number in range(count))
        Path(name).write_text("".join((head, *parts, end)), "utf-8")

    def run():
        if callable(command):
            command()
        else:
            assert cli.main(command.split()) in {0, 5, 6}

    gc.collect()
    return cost(run)


def _cpu_s(run):
    began = time.process_time()
    run()
    return time.process_time() - began


def _peak_bytes(run):
    tracemalloc.start()
    try:
        run()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
