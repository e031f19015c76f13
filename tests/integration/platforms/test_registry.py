"""``redirect --registry`` on the real Windows registry, with a random vendor name."""

import json
import subprocess
import sys
import uuid
from contextlib import suppress

import pytest

from palclient.cli import main
from palclient.diagnosis.doctor import doctor
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.releases import home_environment
from tests.support.systems import needs_elevation, windows_only
from tools import pyz

pytestmark = [pytest.mark.real, windows_only, needs_elevation]

if sys.platform == "win32":
    import winreg

FLEXLM_KEY = r"SOFTWARE\FLEXlm License Manager"
# (root key, subkey, view flag). 0x100 selects the 64-bit view, and 0x200 the 32-bit view.
REGISTRY_LOCATIONS = (
    ("HKEY_LOCAL_MACHINE", FLEXLM_KEY, 0x100),
    ("HKEY_LOCAL_MACHINE", FLEXLM_KEY, 0x200),
    ("HKEY_LOCAL_MACHINE", r"SYSTEM\CurrentControlSet\Control\Session Manager\Environment", 0),
    ("HKEY_CURRENT_USER", FLEXLM_KEY, 0),
    ("HKEY_CURRENT_USER", "Environment", 0),
)
NEW_SERVERNAME = "27000@n1,27000@n2,27000@n3"
# (text, type) for each location. The types alternate between REG_EXPAND_SZ and REG_SZ.
OLD_VALUES = [(rf"%SystemDrive%\lü.lic;{n}@old", 1 + n % 2) for n in range(1, 6)]


@pytest.fixture
def value_name():
    """A unique ``<VENDOR>_LICENSE_FILE`` name, so that no real registry value is touched."""
    return f"V{uuid.uuid4().hex[:9].upper()}_LICENSE_FILE"


@pytest.fixture(autouse=True)
def registry_keys(value_name, tmp_path, monkeypatch):
    """Write an old server address to each registry location, and yield the open keys."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LOCALAPPDATA", home_environment(tmp_path)["LOCALAPPDATA"])
    open_keys = [
        winreg.CreateKeyEx(getattr(winreg, root), path, 0, winreg.KEY_ALL_ACCESS | view)
        for root, path, view in REGISTRY_LOCATIONS
    ]
    for key, (text, value_type) in zip(open_keys, OLD_VALUES, strict=True):
        winreg.SetValueEx(key, value_name.lower(), 0, value_type, text)
    yield open_keys
    for key in open_keys:
        with key, suppress(FileNotFoundError):
            winreg.DeleteValue(key, value_name)


def read_values(registry_keys, value_name):
    """Return the text and the type of each value."""
    return [winreg.QueryValueEx(key, value_name) for key in registry_keys]


def test_redirect_updates_registry_values_and_undo_restores_them(registry_keys, value_name, capsys):
    """Each value keeps its registry type and its license file path."""
    command = [
        "redirect",
        "--registry",
        value_name.removesuffix("_LICENSE_FILE"),
        "--to",
        NEW_SERVERNAME,
    ]
    # --check exits with 3 if changes are needed.
    assert main([*command, "--check"]) == 3
    assert read_values(registry_keys, value_name) == OLD_VALUES

    assert main([*command, "--every-user", "--journal", "j.jsonl"]) == 0
    assert "5 registry values: 5 changed" in capsys.readouterr().out
    assert read_values(registry_keys, value_name) == [
        (rf"%SystemDrive%\lü.lic;{NEW_SERVERNAME}", value_type) for _, value_type in OLD_VALUES
    ]
    assert main([*command, "--check"]) == 0

    assert main(["redirect", "--undo", "j.jsonl"]) == 0
    assert read_values(registry_keys, value_name) == OLD_VALUES


def test_generated_reg_file_sets_value_in_every_registry_location(registry_keys, value_name):
    assert (
        main(["redirect", "--registry", value_name, "--to", NEW_SERVERNAME, "--make-reg", "x.reg"])
        == 0
    )
    subprocess.run(["reg", "import", "x.reg"], check=True, timeout=WAIT_TIMEOUT_S)
    assert read_values(registry_keys, value_name) == [(NEW_SERVERNAME, winreg.REG_SZ)] * len(
        registry_keys
    )


def test_config_and_doctor_report_values_from_every_registry_location(capsys):
    """A fixture has written ``OLD_VALUES`` to the registry, including its 32-bit view."""
    assert main(["config", "--servers", "1@127.0.0.1", "--json"]) == 0
    config_values = {
        setting["value"] for setting in json.loads(capsys.readouterr().out)["outranking"]
    }
    report = str(doctor(servers="1@127.0.0.1"))
    assert all(text in config_values and text in report for text, _ in OLD_VALUES)


@pytest.mark.slow
def test_zipapp_redirects_matching_value_without_installed_packages(
    registry_keys, value_name, tmp_path
):
    pyz.build(tmp_path / "tool.pyz")
    command = [sys.executable, "-I", "-S", "tool.pyz", "--registry", value_name, "--from", "2@old"]
    subprocess.run([*command, "--to", NEW_SERVERNAME], check=True, timeout=WAIT_TIMEOUT_S)
    # The five values named the servers 1@old to 5@old.
    assert [NEW_SERVERNAME in text for text, _ in read_values(registry_keys, value_name)] == [
        False,
        True,
        False,
        False,
        False,
    ]
