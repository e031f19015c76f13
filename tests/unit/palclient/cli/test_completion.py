"""Completions in the shells of this machine, and the manual page, made from the parsers."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from palclient import cli
from palclient.cli.completion import SHELLS
from tests.support.systems import needs_posix
from tools.man_page import ROOT, man_page

BASH = """
source "$0"
COMP_WORDS=("$@")
COMP_CWORD=$(($# - 1))
_palclient
printf '%s\\n' "${COMPREPLY[@]}"
"""
COMPLETED = [
    (["st"], ["status"]),
    (["license", ""], ["lint", "show", "new", "sign", "keygen", "hostid", "-h", "--help"]),
    (["license", "lint", "--js"], ["--json"]),
    (["status", "--lm"], ["--lmstat"]),
    (["exec", "--on-loss", ""], ["warn", "stop"]),
    # Names of files are the shell's own.
    (["status", "--ini", ""], []),
    (["--print-completion", "f"], ["fish"]),
]


def script(shell: str, capsys: pytest.CaptureFixture[str], folder: Path) -> str:
    """Write the completions of a shell to a file."""
    assert cli.main(["--print-completion", shell]) == 0
    path = folder / f"completion.{shell}"
    path.write_text(capsys.readouterr().out, encoding="utf-8")
    return str(path)


def output(*command: str) -> list[str]:
    """Return the lines that a command prints."""
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=30)
    assert done.stderr == ""
    return done.stdout.split("\n")[:-1]


@pytest.mark.skipif(shutil.which("bash") is None, reason="bash is not installed")
@needs_posix("the shell bash")
@pytest.mark.parametrize(
    "words, wanted", COMPLETED, ids=[" ".join(words) for words, _ in COMPLETED]
)
def test_bash_completes(
    words: list[str], wanted: list[str], capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    path = script("bash", capsys, tmp_path)
    assert [
        line for line in output("bash", "-c", BASH, path, "palclient", *words) if line
    ] == wanted


@pytest.mark.skipif(shutil.which("fish") is None, reason="fish is not installed")
@needs_posix("the shell fish")
def test_fish_completes(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """It shows what each word means."""
    path = script("fish", capsys, tmp_path)
    for line, wanted in (("palclient st", "status"), ("palclient exec --on-loss w", "warn")):
        (found,) = output("fish", "--no-config", "-c", f"source '{path}'; complete -C '{line}'")
        assert found.partition("\t")[0] == wanted


@pytest.mark.skipif(shutil.which("pwsh") is None, reason="needs PowerShell: make test-powershell")
def test_powershell_completes(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """What was typed is no pattern."""
    path = script("powershell", capsys, tmp_path)
    cases = [*(case for case in COMPLETED if case[1]), (["?tatu"], [])]
    lines = [f"Get-Content -Raw '{path}' | Invoke-Expression"]
    for words, _ in cases:
        typed = " ".join(["palclient", *words])
        found = f"(TabExpansion2 '{typed}' {len(typed)}).CompletionMatches.CompletionText"
        lines.append(f"{found} -join ' '")
    said = output("pwsh", "-NoProfile", "-Command", "; ".join(lines))
    assert [line.split() for line in said] == [wanted for _, wanted in cases]


@pytest.mark.skipif(shutil.which("zsh") is None, reason="zsh is not installed")
@needs_posix("the shell zsh")
def test_zsh_reads_its_script(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """Completing needs a terminal."""
    assert output("zsh", "-n", script("zsh", capsys, tmp_path)) == []


@pytest.mark.parametrize("shell", SHELLS)
def test_each_script_has_every_command_and_option(
    shell: str, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """Also for shells that this machine does not have."""
    text = Path(script(shell, capsys, tmp_path)).read_text("utf-8")
    for word in ("doctor", "keygen", "only-failed", "print-completion", "powershell"):
        assert word in text


def test_the_manual_page_is_up_to_date() -> None:
    """``PALCLIENT_REWRITE=1`` writes it; read the difference."""
    path = ROOT / "docs" / "palclient.1"
    if os.environ.get("PALCLIENT_REWRITE"):
        path.write_text(man_page(), "utf-8", newline="\n")
    assert path.read_text("utf-8") == man_page()


@pytest.mark.skipif(shutil.which("groff") is None, reason="groff is not installed")
@needs_posix("manual pages")
def test_the_manual_page_is_valid() -> None:
    """Without any warning."""
    assert output("groff", "-man", "-ww", "-z", str(ROOT / "docs" / "palclient.1")) == []
