"""``redirect --registry`` on the registry of Windows, with values of a vendor of its own."""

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
from tests.support.systems import windows_only
from tools import pyz

pytestmark = [pytest.mark.real, windows_only]

if sys.platform == "win32":
    import winreg

FLEX = r"SOFTWARE\FLEXlm License Manager"
# The root, the key, and the flag of the view.
PLACES = (
    ("HKEY_LOCAL_MACHINE", FLEX, 0x100),
    ("HKEY_LOCAL_MACHINE", FLEX, 0x200),
    ("HKEY_LOCAL_MACHINE", r"SYSTEM\CurrentControlSet\Control\Session Manager\Environment", 0),
    ("HKEY_CURRENT_USER", FLEX, 0),
    ("HKEY_CURRENT_USER", "Environment", 0),
)
NEW = "27000@n1,27000@n2,27000@n3"
OLD = [(rf"%SystemDrive%\lü.lic;{n}@old", 1 + n % 2) for n in range(1, 6)]  # REG_SZ or expandable


@pytest.fixture
def name():
    """The variable of a vendor."""
    return f"V{uuid.uuid4().hex[:9].upper()}_LICENSE_FILE"


@pytest.fixture(autouse=True)
def keys(name, tmp_path, monkeypatch):
    """The open keys, each with an old value."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LOCALAPPDATA", home_environment(tmp_path)["LOCALAPPDATA"])
    opened = [
        winreg.CreateKeyEx(getattr(winreg, root), path, 0, winreg.KEY_ALL_ACCESS | view)
        for root, path, view in PLACES
    ]
    for key, (text, kind) in zip(opened, OLD, strict=True):
        winreg.SetValueEx(key, name.lower(), 0, kind, text)
    yield opened
    for key in opened:
        with key, suppress(FileNotFoundError):
            winreg.DeleteValue(key, name)


def read(keys, name):
    """Return the text and the type of each value."""
    return [winreg.QueryValueEx(key, name) for key in keys]


def test_the_values_are_changed_and_restored(keys, name, capsys):
    """Each keeps its type and its file."""
    command = ["redirect", "--registry", name.removesuffix("_LICENSE_FILE"), "--to", NEW]
    assert main([*command, "--check"]) == 3
    assert read(keys, name) == OLD
    assert main([*command, "--every-user", "--journal", "j.jsonl"]) == 0
    assert "5 registry values: 5 changed" in capsys.readouterr().out
    assert read(keys, name) == [(rf"%SystemDrive%\lü.lic;{NEW}", kind) for _, kind in OLD]
    assert main([*command, "--check"]) == 0
    assert main(["redirect", "--undo", "j.jsonl"]) == 0
    assert read(keys, name) == OLD


def test_windows_imports_the_reg_file(keys, name):
    """Into both views."""
    assert main(["redirect", "--registry", name, "--to", NEW, "--make-reg", "x.reg"]) == 0
    subprocess.run(["reg", "import", "x.reg"], check=True, timeout=WAIT_TIMEOUT_S)
    assert read(keys, name) == [(NEW, winreg.REG_SZ)] * len(keys)


def test_config_and_doctor_read_all_keys(capsys):
    """The view of 32-bit programs, too."""
    assert main(["config", "--servers", "1@127.0.0.1", "--json"]) == 0
    found = {each["value"] for each in json.loads(capsys.readouterr().out)["outranking"]}
    report = str(doctor(servers="1@127.0.0.1"))
    assert all(text in found and text in report for text, _ in OLD)


@pytest.mark.slow
def test_the_one_file_tool_does_it(keys, name, tmp_path):
    """Without installed packages."""
    pyz.build(tmp_path / "tool.pyz")
    command = [sys.executable, "-I", "-S", "tool.pyz", "--registry", name, "--from", "2@old"]
    subprocess.run([*command, "--to", NEW], check=True, timeout=WAIT_TIMEOUT_S)
    assert [NEW in text for text, _ in read(keys, name)] == [False, True, False, False, False]
