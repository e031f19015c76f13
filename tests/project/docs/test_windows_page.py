"""Run the detection and remediation scripts of docs/howto/windows-deployment.md.

These need PowerShell: ``make test-powershell``.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.processes.children import clean_environment
from tests.support.systems import needs_posix
from tools.markdown import ROOT, blocks

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    needs_posix("a directory in place of drive C:, on a machine without a registry"),
    pytest.mark.skipif(
        shutil.which("pwsh") is None and "REQUIRE_POWERSHELL" not in os.environ,
        reason="needs PowerShell: make test-powershell",
    ),
]

_, SETUP, *ENDINGS = (
    block.text for block in blocks(ROOT / "docs" / "howto" / "windows-deployment.md")
)
REMEDIATION, DETECTION = (SETUP + ending for ending in ENDINGS)
# The file "value" stands in for the registry of a user who is logged on.
REDIRECT_TOOL = """
from pathlib import Path
from palclient.cli.redirect import main
from palclient.platforms import registry
class StubRegistry:
    get_user = lambda _: "S-1-5-18"
    list_users = lambda _: ["S-1-5-21-7"]
    def read(self, key):
        is_user_key = key.startswith(r"HKU\\S-1-5-21-7\\SOFTWARE")
        return {"PALISADE_LICENSE_FILE": Path("../../value").read_text()} if is_user_key else {}
    def replace(self, _key, _name, text):
        Path("../../value").write_text(text)
if Path("../../value").exists():
    registry.get_registry = StubRegistry
raise SystemExit(main())
"""


class ScriptResult(NamedTuple):
    """What a management agent sees of a script's run."""

    exit_code: int
    has_stderr: bool = False


def run_script(
    script: str, drive: Path, python: str = sys.executable, **variables: str
) -> ScriptResult:
    """Run a PowerShell script from the guide, with the directory ``drive`` in place of C:."""
    # Install the redirect tool where the script expects it.
    tool = drive / "Program Files" / "palclient" / "palclient-redirect.pyz"
    tool.parent.mkdir(parents=True, exist_ok=True)
    tool.write_text(REDIRECT_TOOL)
    (drive / "Users").mkdir(exist_ok=True)

    # A file named "value" simulates a registry value. The script then needs an HKLM: drive too.
    if (drive / "value").exists():
        script = f"$null = New-PSDrive HKLM FileSystem C:\n{script}"
    script = script.replace("C:", str(drive)).replace(r".\python\python.exe", f"'{python}'")
    (drive / "script.ps1").write_text(script.replace("\\", os.sep), encoding="utf-8")

    offline_settings = {"POWERSHELL_TELEMETRY_OPTOUT": "1", "POWERSHELL_UPDATECHECK": "Off"}
    result = subprocess.run(
        ["pwsh", "-NoProfile", "-NonInteractive", "-File", drive / "script.ps1"],
        env=clean_environment({"XDG_STATE_HOME": str(drive), **offline_settings, **variables}),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    sys.stdout.write(result.stdout + result.stderr)
    return ScriptResult(result.returncode, has_stderr=bool(result.stderr))


def write_client_ini(path: Path, value: str = "27000@lic1") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"[License]\nSERVERNAME={value}\n")


def test_remediation_redirects_every_client_ini_but_no_unrelated_file(tmp_path: Path) -> None:
    """Detection exits with 1 while a redirect is needed, and with 0 afterward."""
    client_inis = [
        "ProgramData/palclient/palclient.ini",
        "ProgramData/Palisade/Palisade_NetworkClient.ini",
        "Users/a b/AppData/Local/palclient/palclient.ini",
        "Users/a b/AppData/Local/Programs/Risk/palclient.ini",
        "Program Files/Risk [8]/bin/Palisade_NetworkClient.ini",
        "Program Files (x86)/Risk/palclient.ini",
        "named.ini",
    ]
    names = [*client_inis, "Program Files/Database/database.ini"]
    for name in names:
        write_client_ini(tmp_path / name)
    named_ini = str(tmp_path / "named.ini")
    assert run_script(DETECTION, tmp_path, PALCLIENT_INI=named_ini) == ScriptResult(exit_code=1)
    assert run_script(REMEDIATION, tmp_path, PALCLIENT_INI=named_ini) == ScriptResult(exit_code=0)
    assert run_script(DETECTION, tmp_path, PALCLIENT_INI=named_ini) == ScriptResult(exit_code=0)
    assert [name for name in names if "@new1" in (tmp_path / name).read_text()] == client_inis


def test_scripts_find_application_with_own_names_but_no_other_vendor(tmp_path: Path) -> None:
    """The names are those of the shipping guide's application."""
    client_inis = [
        "ProgramData/Sketch/Sketch.ini",
        "Users/ann/AppData/Local/Sketch/Sketch.ini",
        "Program Files/Sketch/Sketch.ini",
    ]
    names = [*client_inis, "Program Files/Other/license.ini", "ProgramData/Other/license.ini"]
    for name in names:
        write_client_ini(tmp_path / name)
    remediation, detection = (
        re.sub(r"\$app = .*\n\$names = .*", '$app = "Sketch"\n$names = "Sketch.ini"', script)
        for script in (REMEDIATION, DETECTION)
    )
    assert run_script(detection, tmp_path) == ScriptResult(exit_code=1)
    assert run_script(remediation, tmp_path) == ScriptResult(exit_code=0)
    assert [name for name in names if "@new1" in (tmp_path / name).read_text()] == client_inis


def test_remediation_run_as_system_redirects_user_registry_value(tmp_path: Path) -> None:
    """Detection exits with 1 while a redirect is needed, and with 0 afterward."""
    # The stub registry keeps the logged-on user's value in this file.
    (tmp_path / "value").write_text("27000@lic1")
    assert run_script(DETECTION, tmp_path) == ScriptResult(exit_code=1)
    assert run_script(REMEDIATION, tmp_path) == ScriptResult(exit_code=0)
    assert run_script(DETECTION, tmp_path) == ScriptResult(exit_code=0)
    assert (tmp_path / "value").read_text() == "27000@new1,27000@new2,27000@new3"


def test_scripts_succeed_on_machine_without_application(tmp_path: Path) -> None:
    assert run_script(DETECTION, tmp_path) == ScriptResult(exit_code=0)
    assert run_script(REMEDIATION, tmp_path) == ScriptResult(exit_code=0)


def test_scripts_leave_client_of_unrelated_servers_unchanged(tmp_path: Path) -> None:
    write_client_ini(ini := tmp_path / "ProgramData/palclient/palclient.ini", "27000@staging")
    assert run_script(DETECTION, tmp_path) == ScriptResult(exit_code=0)
    assert run_script(REMEDIATION, tmp_path) == ScriptResult(exit_code=0)
    assert "27000@staging" in ini.read_text()


def test_detection_fails_if_environment_variable_names_old_server(tmp_path: Path) -> None:
    """The variable overrides every file, so a redirect would have no effect."""
    assert run_script(DETECTION, tmp_path, PALCLIENT_SERVERNAME="27000@lic1") == ScriptResult(
        exit_code=2, has_stderr=True
    )


def test_scripts_fail_on_corrupt_ini_file(tmp_path: Path) -> None:
    """Detection must report an error, because repeating the remediation would not help."""
    write_client_ini(tmp_path / "ProgramData/palclient/palclient.ini", "\0")
    assert run_script(DETECTION, tmp_path) == ScriptResult(exit_code=2, has_stderr=True)
    assert run_script(REMEDIATION, tmp_path) == ScriptResult(exit_code=1, has_stderr=True)


def test_scripts_fail_if_python_is_missing(tmp_path: Path) -> None:
    """PowerShell then has no exit code, which a plain ``exit`` would turn into 0."""
    assert run_script(DETECTION, tmp_path, python="./missing") == ScriptResult(
        exit_code=2, has_stderr=True
    )
    assert run_script(REMEDIATION, tmp_path, python="./missing") == ScriptResult(
        exit_code=1, has_stderr=True
    )
