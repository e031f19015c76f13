"""``palserver password`` with mangled input or a corrupt password file."""

import io
import json
import sys

import pytest

from palserver import cli
from palserver.state_dir.password import read_password


@pytest.fixture
def set_password(tmp_path, monkeypatch, capsys):
    """Return a function that pipes text to ``palserver password``, and returns its stderr."""

    def set_password(text):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(f"{text} \r\n".encode())))
        assert cli.main(["password", "--state-dir", str(tmp_path)]) == 0
        return capsys.readouterr().err

    return set_password


@pytest.mark.parametrize(
    "password, shell",
    [("sch?ne Gr??e", "PowerShell"), ('"one|two three"', "cmd"), ("who is it?", "")],
)
def test_password_mangled_by_windows_shell_causes_warning(set_password, password, shell):
    """PowerShell turns non-ASCII characters into "?", and cmd keeps quotes.

    An empty ``shell`` means that the password looks intact, so no warning is expected.
    """
    stderr = set_password(password)
    assert bool(stderr) == bool(shell)
    assert shell in stderr
    assert password not in stderr


@pytest.mark.parametrize(
    "content", ["[" * 200_000, json.dumps({"version": 1, "serial": 1e999})], ids=["deep", "endless"]
)
def test_password_command_replaces_corrupt_password_file(set_password, tmp_path, content):
    (tmp_path / "password.json").write_text(content)
    set_password("a good long one")
    assert read_password(tmp_path).matches("a good long one")
