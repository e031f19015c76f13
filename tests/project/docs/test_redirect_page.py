"""Run the commands of docs/howto/redirect-clients.md in order, on a fleet of two clients."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import FAST_HEARTBEAT_S, WAIT_TIMEOUT_S
from tools.markdown import ROOT, CodeBlock, run_blocks

PAGE = ROOT / "docs" / "howto" / "redirect-clients.md"
OLD = "27000@lic1,27000@lic2,27000@lic3"
NEW = "27000@new1,27000@new2,27000@new3"
OLD_INI = """\
; written by the installer
[License]
SERVERNAME=27000@lic1,27000@lic2,27000@lic3
Timeout=10
"""
PALCLIENT = f"""
palclient() {{
    "{sys.executable}" -c 'import sys; from palclient.cli import main; sys.exit(main())' "$@"
}}
"""
RUN_LIMIT_S = 60.0
NEEDS_CHANGE = 3


def run(command: str, folder: Path, names: Mapping[str, str]) -> tuple[int, str]:
    """Run a command of the page, with ``names`` replaced; return exit code and output.

    The output has the names of the page again.
    """
    for name, here in names.items():
        command = command.replace(name, here)
    done = subprocess.run(
        ["sh", "-c", PALCLIENT + command],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(folder / "state")},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=RUN_LIMIT_S,
        check=False,
    )
    output = done.stdout
    for name, here in names.items():
        output = output.replace(here, name)
    return done.returncode, output


def commands() -> Iterator[tuple[str, str | None]]:
    """Yield each command of the page, and the output that the page shows, or None."""
    blocks: list[CodeBlock] = []
    run_blocks(PAGE, blocks.append)
    for block in blocks:
        if block.kind == "sh":
            yield block.text, block.expected_output


@pytest.mark.real
@pytest.mark.skipif(os.name != "posix", reason="the page is for a POSIX shell")
@pytest.mark.long
def test_the_commands_redirect_a_fleet_and_undo_it(tmp_path: Path) -> None:
    """Each step has the exit code and the output that the page says."""
    clients = [tmp_path / "clients" / name / "app" / "palclient.ini" for name in ("pc001", "pc002")]
    with FakeTriad(heartbeat_s=FAST_HEARTBEAT_S) as triad, FakeTriad(in_process=True) as old:
        old_ini = OLD_INI.replace(OLD, old.servername)
        for ini in clients:
            ini.parent.mkdir(parents=True)
            ini.write_text(old_ini, encoding="utf-8")
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        names = {"/mnt/clients": str(tmp_path / "clients"), NEW: triad.servername}
        names[OLD] = old.servername
        names["--from-host lic1"] = "--from-host 127.0.0.1"
        codes = []
        for command, expected in commands():
            code, output = run(command, tmp_path, names)
            codes.append(code)
            assert expected is None or output == expected
            if "--verify" in command:
                assert triad.servername in clients[0].read_text(encoding="utf-8"), output
    assert codes == [0, 0, 0, NEEDS_CHANGE, 0, 0, 0, 0, 0]
    assert [ini.read_text(encoding="utf-8") for ini in clients] == [old_ini, old_ini]
