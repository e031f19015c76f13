"""Shell completions and the man page, which are generated from the argument parsers."""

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

BASH_COMPLETION_DRIVER = """
source "$0"
COMP_WORDS=("$@")
COMP_CWORD=$(($# - 1))
_palclient
printf '%s\\n' "${COMPREPLY[@]}"
"""
COMPLETION_CASES = [
    (["st"], ["status"]),
    (["license", ""], ["lint", "show", "new", "sign", "keygen", "hostid", "-h", "--help"]),
    (["license", "lint", "--js"], ["--json"]),
    (["status", "--lm"], ["--lmstat"]),
    (["exec", "--on-loss", ""], ["warn", "stop"]),
    # The shell completes file names itself.
    (["status", "--ini", ""], []),
    (["--print-completion", "f"], ["fish"]),
]


def write_completion_script(shell: str, capsys: pytest.CaptureFixture[str], directory: Path) -> str:
    """Write the completion script for ``shell``, and return its path."""
    assert cli.main(["--print-completion", shell]) == 0
    path = directory / f"completion.{shell}"
    path.write_text(capsys.readouterr().out, encoding="utf-8")
    return str(path)


def command_output(*command: str) -> list[str]:
    """Run a command that must succeed with an empty stderr, and return its stdout lines."""
    process = subprocess.run(command, capture_output=True, text=True, check=True, timeout=30)
    assert process.stderr == ""
    return process.stdout.split("\n")[:-1]


@pytest.mark.skipif(shutil.which("bash") is None, reason="bash is not installed")
@needs_posix("the shell bash")
@pytest.mark.parametrize(
    "arguments, expected",
    COMPLETION_CASES,
    ids=[" ".join(arguments) for arguments, _ in COMPLETION_CASES],
)
def test_bash_completes_commands_and_options(
    arguments: list[str], expected: list[str], capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    path = write_completion_script("bash", capsys, tmp_path)
    completions = command_output(
        "bash", "-c", BASH_COMPLETION_DRIVER, path, "palclient", *arguments
    )
    assert [line for line in completions if line] == expected


@pytest.mark.skipif(shutil.which("fish") is None, reason="fish is not installed")
@needs_posix("the shell fish")
def test_fish_completes_commands_and_option_values(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    path = write_completion_script("fish", capsys, tmp_path)
    for line, expected in (("palclient st", "status"), ("palclient exec --on-loss w", "warn")):
        (completion,) = command_output(
            "fish", "--no-config", "-c", f"source '{path}'; complete -C '{line}'"
        )
        # fish prints a description after the tab.
        assert completion.partition("\t")[0] == expected


@pytest.mark.skipif(shutil.which("pwsh") is None, reason="needs PowerShell: make test-powershell")
def test_powershell_completes_commands_and_options(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    path = write_completion_script("powershell", capsys, tmp_path)
    # Use the cases that have completions, and check that "?" is not treated as a wildcard.
    cases = [*(case for case in COMPLETION_CASES if case[1]), (["?tatu"], [])]
    statements = [f"Get-Content -Raw '{path}' | Invoke-Expression"]
    for arguments, _ in cases:
        command_line = " ".join(["palclient", *arguments])
        expression = (
            f"(TabExpansion2 '{command_line}' {len(command_line)}).CompletionMatches.CompletionText"
        )
        statements.append(f"{expression} -join ' '")
    output = command_output("pwsh", "-NoProfile", "-Command", "; ".join(statements))
    assert [line.split() for line in output] == [expected for _, expected in cases]


@pytest.mark.skipif(shutil.which("zsh") is None, reason="zsh is not installed")
@needs_posix("the shell zsh")
def test_zsh_script_has_valid_syntax(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """``zsh -n`` must find no syntax errors. Running the completions would need a terminal."""
    assert command_output("zsh", "-n", write_completion_script("zsh", capsys, tmp_path)) == []


@pytest.mark.parametrize("shell", SHELLS)
def test_completion_script_contains_commands_and_options(
    shell: str, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """Check each shell's script as text, which works even if that shell is not installed."""
    text = Path(write_completion_script(shell, capsys, tmp_path)).read_text("utf-8")
    for word in ("doctor", "keygen", "only-failed", "print-completion", "powershell"):
        assert word in text


def test_man_page_is_up_to_date() -> None:
    path = ROOT / "docs" / "palclient.1"
    if os.environ.get("PALCLIENT_REWRITE"):
        path.write_text(man_page(), "utf-8", newline="\n")
    assert path.read_text("utf-8") == man_page(), (
        "Rerun this test with PALCLIENT_REWRITE=1, and review the changes to docs/palclient.1."
    )


@pytest.mark.skipif(shutil.which("groff") is None, reason="groff is not installed")
@needs_posix("manual pages")
def test_man_page_has_no_groff_warnings() -> None:
    assert command_output("groff", "-man", "-ww", "-z", str(ROOT / "docs" / "palclient.1")) == []
