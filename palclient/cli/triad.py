"""``palclient triad``: run a fake triad and inject faults interactively.

Prints an INI file that points at the triad, and the address of its control API.
"""

from __future__ import annotations

import argparse
import json
import sys
import textwrap
from collections.abc import Mapping
from queue import SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Any

from palclient.cli.arguments import integer
from palclient.cli.browser import open_browser
from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import print_json, print_message, print_result
from palclient.platforms.extras import format_requirement

ControlRequest = tuple[str, str, Mapping[str, object]]
if TYPE_CHECKING:
    from fakeserver.control_api import ControlActions

DEFAULT_FEATURE = ("RISK_IND80", 5)

HELP = """\
kill NODE, stop NODE, restart NODE, pause NODE, resume NODE
                              NODE: primary, secondary or tertiary
FAULT NODE [SETTING=VALUE ...]
                              such as: latency primary latency_s=0.2 clients_only=true
{faults}
fill FEATURE, expire FEATURE  on all three nodes
isolate NODE, partition NODE NODE [one_way=true], mend NODE NODE
reread                        reload the options file on all three nodes
heal [NODE [FAULT]], reset, status, journal, report, help, quit"""

COMMANDS = {
    ("status", 0): ("GET", ""),
    ("journal", 0): ("GET", "journal"),
    ("report", 0): ("GET", "report"),
    ("reread", 0): ("POST", "reread"),
    ("heal", 0): ("POST", "heal"),
    ("reset", 0): ("POST", "reset"),
    ("heal", 1): ("DELETE", "nodes/{0}/faults"),
    ("heal", 2): ("DELETE", "nodes/{0}/faults/{1}"),
    ("isolate", 1): ("PUT", "nodes/{0}/isolated"),
    ("partition", 2): ("PUT", "links/{0}/{1}"),
    ("mend", 2): ("DELETE", "links/{0}/{1}"),
    **{
        (verb, 1): ("POST", f"nodes/{{0}}/{verb}")
        for verb in ("kill", "stop", "restart", "pause", "resume")
    },
}
"""Maps a command and its argument count to the control API's method and path.

Any other command with one argument injects the fault of that name into a node.
"""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``palclient triad`` to the parser."""
    from fakeserver.arguments import add_triad_arguments

    add_triad_arguments(parser)
    parser.add_argument(
        "--control",
        type=integer(0, 65535),
        default=0,
        metavar="PORT",
        help="control API port (default: any free port)",
    )
    parser.add_argument("--json", action="store_true", help="print the addresses as JSON")
    parser.add_argument(
        "--page", action="store_true", help="open a browser dashboard with buttons to inject faults"
    )
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Run a fake triad until ``quit``, Ctrl-C, SIGTERM or, on a terminal, Ctrl-D."""
    try:
        from fakeserver import FakeTriad
        from fakeserver.arguments import build_triad_kwargs
        from fakeserver.backends.triad_config import format_loopback_notice
        from fakeserver.control_api import Control
        from fakeserver.runtime.signals import on_termination, wait_for_stop
    except ImportError as error:
        print_message(f"{error.name} is missing: install {format_requirement('fakeserver')}.")
        return ExitCode.USAGE
    if not options.feature and not options.license:
        options.feature = [DEFAULT_FEATURE]
    try:
        triad = FakeTriad(**build_triad_kwargs(options))
    except ValueError as error:
        print_message(str(error))
        return ExitCode.USAGE
    if options.license and (note := format_loopback_notice(options.license)):
        print_message(note)
    _print_options_problems(options)
    stop_requests = SimpleQueue[None]()
    with (
        on_termination(lambda: stop_requests.put(None)),
        triad,
        Control(triad, port=options.control) as control,
    ):
        triad.wait_for_master(timeout=10)
        page = control.page if options.page else ""
        _print_addresses(triad.servername, control.address, page, options)
        if page:
            open_browser(page)
        Thread(
            target=_read_commands,
            args=(control.acts, options, stop_requests),
            name="typed commands",
            daemon=True,
        ).start()
        wait_for_stop(stop_requests)
    return ExitCode.OK


def _print_options_problems(options: argparse.Namespace) -> None:
    from fakeserver.backends.triad_config import list_file_warnings

    for problem in list_file_warnings(options.options, options.license):
        print_message(problem)


def _print_addresses(
    servername: str, control_address: str, page_url: str, options: argparse.Namespace
) -> None:
    """Print the triad's INI settings, control API address and optional dashboard URL."""
    from fakeserver.arguments import format_client_ini

    if options.json:
        extra_fields = {"page": page_url} if page_url else {}
        print_json({"servername": servername, "control": control_address, **extra_fields})
        return
    print_result(f"{format_client_ini(servername, options)}\n")
    print_result(f"Control: {control_address}")
    if page_url:
        print_result(f"Page: {page_url}")
    if sys.stdin.isatty():
        print_message("Type help for the commands.")


def _read_commands(
    actions: ControlActions, options: argparse.Namespace, stop_requests: SimpleQueue[None]
) -> None:
    """Run commands from stdin, one per line, and request shutdown when the user quits."""
    for line in sys.stdin:
        if line.strip() in {"quit", "exit"}:
            stop_requests.put(None)
            return
        if line.strip():
            _run_command(actions, line.split())
        if line.strip() == "reread":
            _print_options_problems(options)
    # EOF means Ctrl-D on a terminal. If stdin is redirected, the triad keeps running.
    if sys.stdin.isatty():
        stop_requests.put(None)


def _run_command(actions: ControlActions, tokens: list[str]) -> None:
    """Send one interactive command to the control API, and print the response or error."""
    from fakeserver.control_api import ControlRefused

    if tokens == ["help"]:
        print_message(help_text())
        return
    try:
        method, path, body = parse_command(tokens)
        response = actions.answer(method, f"/control/{path}", body)
    except (ControlRefused, ValueError) as error:
        print_message(str(error))
    else:
        print_result(_format_response(response))


def help_text() -> str:
    """Return the help for the interactive commands, including all node faults."""
    from fakeserver.faults.catalog import FAULTS

    names = " ".join(name for name in FAULTS if name not in {"fill", "expire", "partition"})
    return HELP.format(faults=textwrap.indent(textwrap.fill(names, width=64), " " * 30))


def parse_command(tokens: list[str]) -> ControlRequest:
    """Translate an interactive command into a control API method, path and body.

    Raises:
        ValueError: there is no such command.
    """
    verb = tokens[0]
    arguments = [token for token in tokens[1:] if "=" not in token]
    settings = dict(_parse_setting(token) for token in tokens[1:] if "=" in token)
    if verb in {"fill", "expire"} and len(arguments) == 1:
        return "PUT", f"faults/{verb}", {"feature": arguments[0]}
    fault_route = ("PUT", f"nodes/{{0}}/faults/{verb}") if len(arguments) == 1 else None
    route = COMMANDS.get((verb, len(arguments)), fault_route)
    if route is None:
        raise ValueError(f"Unknown command {' '.join(tokens)!r:.200}; type help.")
    method, path = route
    return method, path.format(*arguments), settings


def _parse_setting(token: str) -> tuple[str, object]:
    """Split ``name=value``, parsing the value as JSON if possible."""
    name, _, value = token.partition("=")
    try:
        return name, json.loads(value)
    except ValueError:
        return name, value


def _format_response(response: Mapping[str, Any]) -> str:
    """Format a control API response as one line per report entry, journal entry or node."""
    if "report" in response:
        return "\n".join(json.dumps(entry) for entry in response["report"])
    if "journal" in response:
        return "\n".join(
            f"{entry['at_s']:.3f} {entry['node']:9} {entry['name']} {json.dumps(entry['facts'])}"
            for entry in response["journal"]
        )
    nodes = response["nodes"].values() if "nodes" in response else [response]
    return "\n".join(_format_node(node) for node in nodes)


def _format_node(node: Mapping[str, Any]) -> str:
    """Format a node's state and faults. A node that does not respond has no term."""
    term = "" if node["term"] is None else f"term {node['term']}"
    faults = " ".join(fault["name"] for fault in node["faults"])
    return f"{node['role']:9} {node['endpoint']:21} {node['state']:10} {term:10} {faults}".rstrip()
