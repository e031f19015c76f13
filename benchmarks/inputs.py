"""Measure how the commands' CPU time and memory scale with the size of their input files."""

import gc
import os
import statistics
import tempfile
import time
import tracemalloc
from contextlib import chdir, redirect_stderr, redirect_stdout
from datetime import date
from pathlib import Path

from benchmarks.pairs import ValueRow
from palclient import cli
from palclient.cli.redirect.path_lists import read_path_list
from palclient.licenses.file.signing import new_key
from palclient.licenses.file.text_signing import sign_license
from palclient.transport.signed_license import read_signed_license
from palserver.config.files.loader import load_files
from palserver.config.settings import Settings
from tests.support.simulated.dispatcher import DispatcherHarness

BASE_REPETITIONS = 200
SERVER = "SERVER localhost ANY 27000\nVENDOR acme\n"
FEATURE = "FEATURE tool_# acme 1.0 permanent 5 SIGN=0\n"
LMSTAT_HEADER = "Users of f#: (Total of 9 licenses issued; Total of 1 license in use)\n"
LMSTAT_USER = "    u# pc# :0 (v1) (a/1 #), start Mon 3/2 8:00\n"
VENDOR_DOWN = (
    "License server status: 1@a\na: license server UP (MASTER)\nVendor daemon status:\nv: DOWN\n"
)
JSON_ROW = '{"path": "pc#.ini", "status": "failed", "why": ""}'

PACKAGE = 'PACKAGE suite_# acme 1.0 COMPONENTS="a_# b_#" SIGN=0\n'
OLD_ORDER = PACKAGE + "FEATURE suite_# acme 1.0 31-dec-2090 5 SIGN=0\n"
RENEWAL = PACKAGE + "FEATURE suite_# acme 1.0 31-dec-2091 4 SIGN=0\n"
REPLACEMENT = RENEWAL.replace("4 SIGN", "4 ISSUED=1-jan-2020 SUPERSEDE SIGN")
ORDER_OF_ONE_PACKAGE = (
    'PACKAGE suite acme 1.0 COMPONENTS="tool" SN=#\nINCREMENT suite acme 1.0 permanent 1 SN=#\n'
)
PUBLISHER_KEY = new_key()

ONE_FEATURE_LICENSE = {"a": (FEATURE.replace("_#", ""), "", "")}


def _read_path_list():
    """Parse the generated file "a" as a redirect path list, and check that no path is dropped."""
    assert len(read_path_list("a", creates=True)) >= Path("a").read_bytes().count(b".ini")


def _check_out():
    """Load the generated license file "a" and options file "b", and check out two seats."""
    master = DispatcherHarness(Path("a").read_text("utf-8"), Path("b").read_text("utf-8"))
    for user in ("ann", "bob"):
        assert master.checkout(user, user, "tool", version="1.0") == 201


def _load_server_files():
    """Load the generated license files "a.lic" and "b.lic" as a server does."""
    settings = Settings(license=Path(), state_dir=Path("state"))
    assert load_files(settings).features


def _verify_license():
    """Verify the generated license "a" as a client does before its first checkout."""
    verified = read_signed_license(Path("a").read_text("utf-8"), [PUBLISHER_KEY.public])
    assert verified.explain_rejection("tool", 1, date(2030, 1, 1)) == ""


# Label: (palclient command or function, {file name: (prefix, repeated text, suffix)}).
ORDER_CASES = {
    "packages and their renewal": (
        "license lint .",
        {"a.lic": (SERVER, OLD_ORDER, ""), "b.lic": (SERVER, RENEWAL, "")},
    ),
    "packages and their replacement": (
        "license lint .",
        {"a.lic": (SERVER, OLD_ORDER, ""), "b.lic": (SERVER, REPLACEMENT, "")},
    ),
    "server, packages and their renewal": (
        _load_server_files,
        {
            "a.lic": (SERVER, OLD_ORDER + RENEWAL, ""),
            "b.lic": (SERVER, RENEWAL.replace("2091", "2092"), ""),
        },
    ),
    "client, orders of one package": (_verify_license, {"a": (SERVER, ORDER_OF_ONE_PACKAGE, "")}),
    "client, orders that each add a component": (
        _verify_license,
        {"a": (SERVER, ORDER_OF_ONE_PACKAGE.replace('"tool"', '"tool c#"'), "")},
    ),
}
CASES = {
    "list": (_read_path_list, {"a": ("", "pc#.ini\n", "")}),
    "CSV report": (_read_path_list, {"a": ("path,status\n", "pc#.ini,failed\n", "")}),
    "JSON report": (_read_path_list, {"a": ('{"files": [', JSON_ROW + ",\n", JSON_ROW + "]}")}),
    "lmstat users": (
        "status --from a --json",
        {"a": (LMSTAT_HEADER + "floating license\n", LMSTAT_USER, "")},
    ),
    "filtered lmstat": ("status --from a --json", {"a": (LMSTAT_HEADER, LMSTAT_USER, "")}),
    "lmstat vendors": (
        "status --from a --lmstat",
        {"a": (VENDOR_DOWN, LMSTAT_HEADER + '"f#" v1, vendor: v#\n', "")},
    ),
    "appended lmstat": ("status --from a", {"a": ("", VENDOR_DOWN, "")}),
    "INI file": ("config --ini a", {"a": ("[A]\nSERVERNAME=1@a\n", "[s#]\nTLS=yes\n", "")}),
    "INI sections": ("redirect --to 2@b --dry-run a", {"a": ("", "[s#]\nSERVERNAME=1@a\n", "")}),
    "license": ("license lint a", {"a": (SERVER, FEATURE, "")}),
    **ORDER_CASES,
    "options, unknown features": (
        "license lint a --options b",
        {"a": (SERVER, FEATURE, ""), "b": ("", "INCLUDE tool_#x USER u\n", "")},
    ),
    "options, one group": ("license lint a", {"a": ("", "GROUP g u#\n", "")}),
    "server, groups": (
        _check_out,
        ONE_FEATURE_LICENSE | {"b": ("MAX 1 tool GROUP ALL_GROUPS\n", "GROUP g# u#\n", "")},
    ),
    "server, members": (
        _check_out,
        ONE_FEATURE_LICENSE | {"b": ("EXCLUDE tool GROUP g\nGROUP g", " u# v# w#", "")},
    ),
    "server, versions": (
        _check_out,
        {
            "a": ("", "INCREMENT tool acme 0.# permanent 5\n", ONE_FEATURE_LICENSE["a"][0]),
            "b": ("", "", ""),
        },
    ),
}


def measure_scaling(rounds):
    """Report how much more CPU time and memory each case needs for ten times the input."""
    rows = []
    with (
        tempfile.TemporaryDirectory() as directory,
        chdir(directory),
        open(os.devnull, "w", encoding="utf-8") as null,
        redirect_stdout(null),
        redirect_stderr(null),
    ):
        for name, case in CASES.items():
            _measure(_measure_cpu_s, *case, 1)  # Warm up the imports.
            target = "15" if name in ORDER_CASES else "12"
            for resource, meter, count in (
                ("CPU", _measure_cpu_s, min(rounds, 5)),
                ("memory", _measure_peak_bytes, 1),
            ):
                ratio = statistics.median(
                    _measure(meter, *case, 10 * BASE_REPETITIONS)
                    / _measure(meter, *case, BASE_REPETITIONS)
                    for _ in range(count)
                )
                label = f"{name}, 10 times the input: {resource}"
                rows.append(ValueRow(label=label, value=round(ratio, 1), unit="x", target=target))
    return rows


def _measure(meter, command, files, count):
    """Generate the input files, and return the cost of ``command`` as measured by ``meter``.

    Each file repeats its template ``count`` times, with a serial number in place of "#".
    """
    for name, (prefix, template, suffix) in files.items():
        parts = (template.replace("#", f"{number:06}") for number in range(count))
        text = "".join((prefix, *parts, suffix))
        if command is _verify_license:
            text = sign_license(text, PUBLISHER_KEY)
        Path(name).write_text(text, "utf-8")

    def run():
        if callable(command):
            command()
        else:
            # Exit codes 5 and 6 mean that the lmstat input describes unavailable servers.
            assert cli.main(command.split()) in {0, 5, 6}

    gc.collect()
    return meter(run)


def _measure_cpu_s(run):
    started_at = time.process_time()
    run()
    return time.process_time() - started_at


def _measure_peak_bytes(run):
    tracemalloc.start()
    try:
        run()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
