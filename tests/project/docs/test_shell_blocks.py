"""The shell blocks of the docs can be pasted into zsh, the default shell of macOS.

An interactive zsh passes a comment to the program, and refuses a pattern that matches no file.
"""

import re

import pytest

from tools.markdown import PAGES, ROOT, blocks

# These are meant for the shell, and match files that the reader has at that point.
FILE_PATTERNS = {
    "*etcd*",
    "build/acme_risk/*",
    "build/wheels/*.whl",
    "palserver-*-linux.zip",
    "site/*.lic",
}
HERE_DOCUMENT = r"""<<-? *['"]?(\w+)['"]?([^\n]*\n).*?^\1$"""
QUOTED = r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\""""


def find_unsafe_words(commands):
    """Return the words that start a comment or contain an unquoted pattern."""
    commands = re.sub(HERE_DOCUMENT, r"\2", commands, flags=re.DOTALL | re.MULTILINE)
    words = re.sub(QUOTED, "_", commands.replace("\\\n", ""), flags=re.DOTALL).split()
    return [
        word
        for word in words
        if re.search(r"^#|\*|(?<!\$)\?|\[.*\]", word) and word not in FILE_PATTERNS
    ]


@pytest.mark.parametrize(
    "commands, unsafe_words",
    [
        ("make demo  # it's quick\nmake test  # it's not", ["#"]),
        ("# First:\nmake demo", ["#"]),
        ("pip install .[server]", [".[server]"]),
        ("curl http://lic1/usage?days=7", ["http://lic1/usage?days=7"]),
        ("palclient redirect . --from-host lic*", ["lic*"]),
        ("pip install \".[server]\" 'a # b' \\* palserver-*-linux.zip", []),
        ("[ -s a.db ] || echo $?", []),
        ("cat <<'END' > a.ini\n[License]\n# note\nEND\nls a?", ["a?"]),
    ],
)
def test_unsafe_words_are_recognized(commands, unsafe_words):
    assert find_unsafe_words(commands) == unsafe_words


def test_shell_blocks_have_no_comment_or_unquoted_pattern():
    problems = {
        block.location: words
        for page in [*PAGES, *(ROOT / "examples").rglob("*.md")]
        for block in blocks(page)
        if block.kind in {"sh", "bash", "console"} and not block.text.startswith("#!")
        if (words := find_unsafe_words(block.text))
    }
    assert not problems, (
        "Move comments into the text. Quote patterns, or add them to FILE_PATTERNS."
    )


def test_first_shell_block_of_readme_needs_no_installation():
    first_block = next(block for block in blocks(ROOT / "README.md") if block.kind == "sh")
    assert first_block.text == "make demo\nmake test\n"
