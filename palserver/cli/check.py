"""``palserver check``."""

from __future__ import annotations

import argparse
import json
from contextlib import suppress
from copy import copy
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from palclient.errors import ConfigError, PalError
from palserver import clock
from palserver.cli import reread, run
from palserver.model.alerts import Alert
from palserver.state_dir.admin_channel import send_command
from palserver.state_dir.directory import is_unused, try_folder

if TYPE_CHECKING:
    from palserver.config.changes.impact import Judgment
    from palserver.config.files.loader import Files
    from palserver.config.settings import Settings

SUMMARY = (
    "validate the configuration and show what `palserver run` would serve, without starting it"
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags of ``run``."""
    run.add_arguments(parser)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")


def execute(arguments: argparse.Namespace) -> None:
    """Print the result. Raises ConfigError if a start would not serve, or a reread be refused."""
    from palserver.config.changes.comparison import FORCE

    folder = reread.find_state_dir(arguments)
    result = _ask_server(arguments, folder) or _check_here(arguments, folder)
    if "hold" not in result:  # a running server up to 0.5.0 does not ask its former servers
        with suppress(PalError):
            result["hold"] = _check_here(arguments, folder)["hold"]
    if hold := result.get("hold"):
        what = "\n".join([*result["problems"], "With these files, no seat would be granted."])
        raise ConfigError(what, advice=hold)
    if result["problems"]:
        refusal = f"The server that runs with {folder} would refuse these files."
        raise ConfigError("\n".join(result["problems"]), advice=f"{refusal} {FORCE}")
    if arguments.json:
        print(json.dumps(result))
    else:
        reread.show(result, "Would serve", "Would change")


def _ask_server(arguments: argparse.Namespace, folder: Path) -> dict[str, Any] | None:
    """Return what the running server finds with its settings and rights; None without one."""
    try:
        running = send_command(folder, "served")
    except PalError:
        return None
    licenses, given = running["served"]["licenses"], copy(arguments)
    if not arguments.config or str(arguments.config) == running.get("config"):
        # The flag has only named the server. Passed on, it would hide an edit of state-dir.
        given.state_dir = None
    try:
        return send_command(folder, "check", flags=run.given_flags(given))
    except ConfigError as error:
        own = {each for name in licenses for each in (Path(name), Path(name).parent)}
        if arguments.config or not arguments.license or not own.isdisjoint(arguments.license):
            advice = f"The server that runs with {folder} has found this, with its own rights."
            raise ConfigError(error.message, advice=f"{error.advice} {advice}".strip()) from error
        # Files in another place, such as the administrator's home, may be tried before their copy.
        result = _check_here(arguments, folder)
        result["warnings"].append(
            f"The running server could not use this as it is: {error.message}"
        )
        return result
    except PalError:  # a release before 0.4.0 lacks the command
        return None


def _check_here(arguments: argparse.Namespace, folder: Path) -> dict[str, Any]:
    from palserver.config.changes.comparison import Held, Served
    from palserver.config.changes.config_history import ServedMemory
    from palserver.config.changes.impact import Use, judge_change
    from palserver.config.files.access_keys import key_alerts
    from palserver.config.files.loader import refusal_alerts, with_defaults
    from palserver.config.files.options_tracker import OptionsMemory
    from palserver.config.host import machine
    from palserver.config.host.license_lock import is_served
    from palserver.config.message_context import fitting_errors
    from palserver.licensing.checks.address_families import family_alerts
    from palserver.node.admin_commands import describe_files
    from palserver.node.monitors.previous_servers import ask_before_start
    from palserver.node.monitors.reread_warnings import read_confirmed, signer_alerts
    from palserver.process import read_site

    settings = replace(run.settings_of(arguments), state_dir=folder)
    with fitting_errors(settings):
        files = read_site(settings)
        settings = with_defaults(settings, files)
        addresses = machine.find_addresses(files.server, settings.listen)
    alerts = [
        *key_alerts(settings),
        *refusal_alerts(files, settings),
        *files.alerts_at(clock.wall_s()),
        *machine.listen_alerts(files.server, settings.listen, addresses),
        *family_alerts(files.one_family, addresses),
        *OptionsMemory(folder).alerts(files),
        *signer_alerts(read_confirmed(folder), Served.of(files).signers),
    ]
    try:
        running: dict[str, Any] = send_command(folder, "served")
    except PalError:
        judged, standing = _judge_start(files, settings)
        alerts += standing
        # The default folder is this user's, and a service would have another one.
        if "state_dir" in run.named_values(arguments):
            alerts += try_folder(folder)
    else:
        if running["key"] and not files.key_path:
            # A server keeps to the key that it has found at its start.
            files = read_site(replace(settings, server_key=Path(running["key"])))
        if files.refusal:
            raise files.refusal
        recent_triad = ServedMemory(folder).recent_triad(clock.wall_s())
        use = Use(list(map(Held._make, running["held"])), recent_triad=recent_triad)
        others = ask_before_start(folder, files, is_running=True)
        old = Served.from_json(running["served"])
        judged = judge_change(old, Served.of(files), use, others, clock.wall_s())
    is_new = reread.is_named_by_file(arguments) and is_unused(folder)
    if is_new and is_served(files.license, files.server):
        text = (
            f"A server on this machine serves this license, but not with the state folder {folder}."
            f" A start with that folder would begin without its seats and history. {reread.MOVED}"
        )
        alerts.append(Alert(kind="files", text=text))
    return describe_files(files, judged, alerts)


def _judge_start(files: Files, settings: Settings) -> tuple[Judgment, list[Alert]]:
    """Return what a start with these files would find, and the warnings that would then stand."""
    from palserver.config.changes.comparison import Served
    from palserver.config.changes.config_history import ServedMemory
    from palserver.config.changes.impact import Use, judge_change
    from palserver.node.monitors.previous_servers import ask_before_start

    wall_s = clock.wall_s()
    memory = ServedMemory(settings.state_dir)
    last = memory.last and memory.last._replace(until_s=wall_s)
    served = Served.of(files)
    others = ask_before_start(settings.state_dir, files, is_running=False)
    use = Use(recent_triad=memory.recent_triad(wall_s))
    judged = judge_change(last and last.served, served, use, others, wall_s)
    # A machine that has not served in a triad yet is checked while the old single server still
    # runs, and must not fail the check for that.
    if files.license.is_triad and use.recent_triad and not judged.hold:
        judged = judged._replace(hold=_ask_partners(files, settings.state_dir))
    # A start does not refuse harmful files. It warns of them.
    return judged._replace(problems=[]), memory.alerts(last, served, settings, wall_s)


def _ask_partners(files: Files, folder: Path) -> str:
    """Return why the triad of this license would elect no master; empty if it would elect one."""
    import asyncio

    from palserver.config.split_brain.server_history import Line
    from palserver.config.split_brain.status_probe import ask_servers
    from palserver.node.monitors.state_inspection import read_triad_cluster
    from palserver.triad.election.split_brain import find_awaited, is_unrelated
    from palserver.triad.monitoring.alerts import explain_lone

    partners = {Line.of(e).address: e for e in files.license.servers if e != files.server}
    answers = asyncio.run(ask_servers(partners, has_tls=files.tls is not None))
    cluster = read_triad_cluster(folder)
    related = [e for e in answers if not is_unrelated(e, partners[e.address], cluster)]
    return explain_lone(find_awaited(related, files.features))
