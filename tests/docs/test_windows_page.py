"""Run the scripts for agents of docs/howto/windows-deployment.md in PowerShell."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tools.markdown import ROOT, blocks

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("pwsh") is None, reason="needs PowerShell"),
]

_, REMEDIATION, DETECTION = (
    block.text for block in blocks(ROOT / "docs" / "howto" / "windows-deployment.md")
)


def run(script: str, drive: Path, python: str = sys.executable) -> int:
    """Return the exit code of a script on a client whose drive C: is the folder ``drive``."""
    tool = drive / "Program Files" / "palclient" / "palclient-redirect.pyz"
    tool.parent.mkdir(parents=True, exist_ok=True)
    tool.write_text("from palclient.cli.redirect import main; raise SystemExit(main())")
    (drive / "Users").mkdir(exist_ok=True)
    script = script.replace("C:", str(drive)).replace(r".\python\python.exe", f"'{python}'")
    (drive / "script.ps1").write_text(script.replace("\\", os.sep), encoding="utf-8")
    return subprocess.run(
        ["pwsh", "-NoProfile", "-File", drive / "script.ps1"],
        cwd=tool.parent,
        env=os.environ | {"PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(drive)},
        timeout=60,
        check=False,
    ).returncode


def install(folder: Path, value: str = "27000@old") -> None:
    """Create the INI file of a client."""
    folder.mkdir(parents=True)
    (folder / "client.ini").write_text(f"[License]\nSERVERNAME={value}\n")


@pytest.mark.parametrize("folder", ["ProgramData/Palisade", "Users/a b/AppData/Local/palclient"])
def test_a_client_is_compliant_after_the_remediation(tmp_path: Path, folder: str) -> None:
    """Both scripts look in the same places, and one place is enough."""
    install(tmp_path / folder)
    assert [run(each, tmp_path) for each in (DETECTION, REMEDIATION, DETECTION)] == [1, 0, 0]


def test_a_machine_without_the_application_is_no_failure(tmp_path: Path) -> None:
    assert [run(each, tmp_path) for each in (DETECTION, REMEDIATION)] == [0, 4]


def test_a_damaged_file_is_a_failure(tmp_path: Path) -> None:
    install(tmp_path / "ProgramData" / "Palisade", "\0")
    assert [run(each, tmp_path) for each in (DETECTION, REMEDIATION)] == [2, 1]


def test_a_missing_python_is_a_failure(tmp_path: Path) -> None:
    """PowerShell has no exit code then, which ``exit`` turns into 0."""
    install(tmp_path / "ProgramData" / "Palisade")
    assert [run(each, tmp_path, "./missing") for each in (DETECTION, REMEDIATION)] == [2, 2]
