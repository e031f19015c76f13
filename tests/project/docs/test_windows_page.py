"""Run the scripts for agents of docs/howto/windows-deployment.md: ``make test-powershell``."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes.children import clean_environment
from tests.support.systems import needs_posix
from tools.markdown import ROOT, blocks

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    needs_posix("a folder in place of drive C:, on a machine without a registry"),
    pytest.mark.skipif(
        shutil.which("pwsh") is None and "REQUIRE_POWERSHELL" not in os.environ,
        reason="needs PowerShell: make test-powershell",
    ),
]

_, REMEDIATION, DETECTION = (
    block.text for block in blocks(ROOT / "docs" / "howto" / "windows-deployment.md")
)
# The file "value" stands in for the registry of a user who is logged on.
TOOL = """
from pathlib import Path
from palclient.cli.redirect import main
from palclient.platforms import registry
class StandIn:
    get_user, list_users = lambda _: "S-1-5-18", lambda _: ["S-1-5-21-7"]
    def read(self, key):
        is_it = key.startswith(r"HKU\\S-1-5-21-7\\SOFTWARE")
        return {"PALISADE_LICENSE_FILE": Path("../../value").read_text()} if is_it else {}
    def replace(self, _key, _name, text):
        Path("../../value").write_text(text)
if Path("../../value").exists():
    registry.get_registry = StandIn
raise SystemExit(main())
"""


def run(script: str, drive: Path, python: str = sys.executable, **variables: str) -> str:
    """Return the exit code on a client whose C: is ``drive``, with ``!`` for text on stderr."""
    tool = drive / "Program Files" / "palclient" / "palclient-redirect.pyz"
    tool.parent.mkdir(parents=True, exist_ok=True)
    tool.write_text(TOOL)
    (drive / "Users").mkdir(exist_ok=True)
    if (drive / "value").exists():
        script = f"$null = New-PSDrive HKLM FileSystem C:\n{script}"
    script = script.replace("C:", str(drive)).replace(r".\python\python.exe", f"'{python}'")
    (drive / "script.ps1").write_text(script.replace("\\", os.sep), encoding="utf-8")
    quiet = {"POWERSHELL_TELEMETRY_OPTOUT": "1", "POWERSHELL_UPDATECHECK": "Off"}
    done = subprocess.run(
        ["pwsh", "-NoProfile", "-NonInteractive", "-File", drive / "script.ps1"],
        env=clean_environment({"XDG_STATE_HOME": str(drive), **quiet, **variables}),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    sys.stdout.write(done.stdout + done.stderr)
    return f"{done.returncode}{'!' if done.stderr else ''}"


def install(path: Path, value: str = "27000@lic1") -> None:
    """Create the INI file of a client."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"[License]\nSERVERNAME={value}\n")


def test_both_scripts_search_the_same_places() -> None:
    """So the tests below need to try each place with only one of them."""
    first, second = (each.partition("--every-user")[0] for each in (REMEDIATION, DETECTION))
    assert first == second


def test_a_client_is_compliant_after_the_remediation(tmp_path: Path) -> None:
    """Each file that the SDK finds is changed, and that of another program is not."""
    found = [
        "ProgramData/palclient/palclient.ini",
        "ProgramData/Palisade/Palisade_NetworkClient.ini",
        "Users/a b/AppData/Local/palclient/palclient.ini",
        "Users/a b/AppData/Local/Programs/Risk/palclient.ini",
        "Program Files/Risk [8]/bin/Palisade_NetworkClient.ini",
        "Program Files (x86)/Risk/palclient.ini",
        "named.ini",
    ]
    names = [*found, "Program Files/Database/database.ini"]
    for name in names:
        install(tmp_path / name)
    scripts, named = (DETECTION, REMEDIATION, DETECTION), str(tmp_path / "named.ini")
    assert [run(each, tmp_path, PALCLIENT_INI=named) for each in scripts] == ["1", "0", "0"]
    assert [name for name in names if "@new1" in (tmp_path / name).read_text()] == found


def test_the_registry_of_a_user_is_redirected(tmp_path: Path) -> None:
    """The scripts run as SYSTEM."""
    (tmp_path / "value").write_text("27000@lic1")
    assert [run(each, tmp_path) for each in (DETECTION, REMEDIATION, DETECTION)] == ["1", "0", "0"]
    assert (tmp_path / "value").read_text() == "27000@new1,27000@new2,27000@new3"


def test_a_machine_without_the_application_is_no_failure(tmp_path: Path) -> None:
    """The folders are missing."""
    assert [run(each, tmp_path) for each in (DETECTION, REMEDIATION)] == ["0", "0"]


def test_a_client_of_unrelated_servers_is_left_alone(tmp_path: Path) -> None:
    install(ini := tmp_path / "ProgramData/palclient/palclient.ini", "27000@staging")
    assert [run(each, tmp_path) for each in (DETECTION, REMEDIATION)] == ["0", "0"]
    assert "27000@staging" in ini.read_text()


def test_a_variable_with_other_servers_is_a_failure(tmp_path: Path) -> None:
    """It outranks all files."""
    assert run(DETECTION, tmp_path, PALCLIENT_SERVERNAME="27000@lic1") == "2!"


def test_a_damaged_file_is_a_failure(tmp_path: Path) -> None:
    """Repeating the remediation would not repair it."""
    install(tmp_path / "ProgramData/palclient/palclient.ini", "\0")
    assert [run(each, tmp_path) for each in (DETECTION, REMEDIATION)] == ["2!", "1!"]


def test_a_missing_python_is_a_failure(tmp_path: Path) -> None:
    """PowerShell has no exit code then, which ``exit`` turns into 0."""
    assert [run(each, tmp_path, "./missing") for each in (DETECTION, REMEDIATION)] == ["2!", "1!"]
