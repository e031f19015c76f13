"""Run the commands of docs/howto/redirect-clients.md in order, on a fleet of three clients."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import FAST_HEARTBEAT_S, WAIT_TIMEOUT_S
from tests.support.processes.scripts import quote_path
from tools.markdown import ROOT, CodeBlock, run_blocks

PAGE = ROOT / "docs" / "howto" / "redirect-clients.md"
OLD_SERVERS = "27000@lic1,27000@lic2,27000@lic3"
NEW_SERVERS = "27000@new1,27000@new2,27000@new3"
OLD_INI = """\
; written by the installer
[License]
SERVERNAME=27000@lic1,27000@lic2,27000@lic3
Timeout=10
"""
PALCLIENT_SHELL_FUNCTION = f"""
palclient() {{
    {quote_path(sys.executable)} \\
        -c 'import sys; from palclient.cli import main; sys.exit(main())' "$@"
}}
"""
COMMAND_TIMEOUT_S = 60.0
EXIT_FAILED = 1
EXIT_NEEDS_CHANGE = 3


def run_documented_command(
    command: str, directory: Path, substitutions: Mapping[str, str]
) -> tuple[int, str]:
    """Run a shell command from the guide, and return its exit code and output.

    ``substitutions`` maps the guide's sample paths and servers to real ones. It is applied to the
    command, and reversed in the output.
    """
    for sample, actual in substitutions.items():
        is_path = sample.startswith("/")
        command = command.replace(sample, quote_path(actual) if is_path else actual)
    result = subprocess.run(
        ["sh", "-c", PALCLIENT_SHELL_FUNCTION + command],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(directory / "state")},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=COMMAND_TIMEOUT_S,
        check=False,
    )
    output = result.stdout
    for sample, actual in substitutions.items():
        output = output.replace(actual, sample)
    return result.returncode, output


def documented_commands() -> Iterator[tuple[str, str | None]]:
    """Yield each command of the page, and the output that the page shows, or None."""
    blocks: list[CodeBlock] = []
    run_blocks(PAGE, blocks.append)
    for block in blocks:
        if block.kind == "sh":
            yield block.text, block.expected_output


@pytest.mark.real
@pytest.mark.skipif(os.name != "posix", reason="the page is for a POSIX shell")
@pytest.mark.long
@pytest.mark.parametrize("pilot", ["kept", "undone"])
def test_guide_commands_redirect_clients_and_undo_it(tmp_path: Path, pilot: str) -> None:
    """Each command must produce the exit code and output that the guide shows."""
    clients = [tmp_path / "clients" / name / "app" / "palclient.ini" for name in ("pc001", "pc002")]
    with (
        FakeTriad(heartbeat_s=FAST_HEARTBEAT_S) as triad,
        FakeTriad(in_process=True, heartbeat_s=FAST_HEARTBEAT_S) as old,
    ):
        old_ini = OLD_INI.replace(OLD_SERVERS, old.servername)
        for ini in clients:
            ini.parent.mkdir(parents=True)
            ini.write_text(old_ini, encoding="utf-8")
        offline = tmp_path / "clients" / "pc003"  # This computer is switched off until step 4.
        offline.mkdir()
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        substitutions = {"/mnt/clients": str(tmp_path / "clients"), NEW_SERVERS: triad.servername}
        substitutions[OLD_SERVERS] = old.servername
        substitutions["--from-host lic1"] = "--from-host 127.0.0.1"
        exit_codes = []
        for command, expected in documented_commands():
            if pilot == "kept" and command.strip() == "palclient redirect --undo pc001.jsonl":
                exit_codes.append(0)
                continue
            if "--only-failed" in command:
                clients.append(offline / "palclient.ini")
                clients[-1].write_text(old_ini, encoding="utf-8")
            code, output = run_documented_command(command, tmp_path, substitutions)
            exit_codes.append(code)
            assert expected is None or output == expected, (
                f"Update the output of this command in {PAGE.name}: {command}"
            )
            assert ("/mnt/clients/pc003 is empty" in output) is (code != 0)
            if "--verify" in command:
                assert triad.servername in clients[0].read_text(encoding="utf-8"), output
    # The fourth command is a --check before the fleet is redirected.
    assert exit_codes == [0, 0, 0, EXIT_NEEDS_CHANGE, EXIT_FAILED, 0, 0, 0, 0], (
        f"Fix the commands in {PAGE.name}, or update this list if one was added or removed."
    )
    # The guide rolls back every change.
    assert [ini.read_text(encoding="utf-8") for ini in clients] == [old_ini] * 3
