"""An options file that has lost its line ends gets a warning; a remark about a rule gets none."""

import pytest

from palclient import cli, read_options_file
from palclient.licenses.options.reader import LOST_LINE_ENDS

LINES = ["# Example Ltd", "TIMEOUTALL 3600", "GROUP Roads ann bob", "MAX 2 DRAW GROUP Roads"]


def joined(text):
    problems = read_options_file(text.encode()).problems
    return [each.line for each in problems if each.message == LOST_LINE_ENDS]


@pytest.mark.parametrize(
    "rest", [" ", "", "\t", "  ", "\x85", "\u2028", "\f", "\\n", "\\r\\n", "^M", "<br>", " ; "]
)
def test_whatever_is_left_of_the_line_ends(rest):
    assert joined(rest.join(LINES)) == [1]
    assert joined("LINGER DRAW 5\n" + rest.join(LINES) + rest) == [2]


@pytest.mark.parametrize(
    "line",
    [
        " ".join(LINES).lower(),
        "######## TIMEOUTALL 3600 EXCLUDE DRAW USER bob",
        "# Idle TIMEOUTALL 3600 # Guests EXCLUDEALL HOST guest* # The end",
        '# Ltd EXCLUDE "DRAW VERSION=2" USER "Bo Li" GROUPCASEINSENSITIVE ON',
        "# Ltd HOST_GROUP lab pc1 pc2 RESERVE 1 DRAW HOST_GROUP lab",
        "GROUP Roads ann bob MAX 2 DRAW GROUP Roads",
        "  host_group lab pc1 pc2 TIMEOUTALL 60 LINGER DRAW 5",
        "TIMEOUTALL 3600 # Roads GROUP Roads ann MAX 2 DRAW GROUP Roads",
    ],
)
def test_options_inside_a_comment_or_a_group(line):
    assert joined(f"# Rules\n{line}\nLINGER MESH 5") == [2]


@pytest.mark.parametrize(
    "line",
    [
        "# Ltd EXCLUDE DRAW USER bob",
        "# Ltd TIMEOUTALL 60 # The end",
        "# Ltd exclude DRAW user bob",
        "# Ltd Reserve 1 f1 User bob",
        "# ltd timeout my_cad 900",
        "# ltd timeoutall 60",
        "# ltd group roads ann bob max 2 draw group roads",
    ],
)
def test_one_option_after_other_words_counts_only_as_the_whole_file(line):
    assert joined(f"\n{line}\n") == [2]
    assert joined(f"{line}\n# Another comment") == []


@pytest.mark.parametrize(
    "text",
    [
        "\n".join(f"# {line}" for line in LINES),
        "\r".join(LINES),
        "\n".join(f"# {line}" for line in LINES).lower(),
        "# MAX 2 DRAW GROUP Roads",
        "# max 2 DRAW group Roads",
        "# Off since June: max 2 DRAW user ann",
        "# Ask IT before you exclude the host PC7",
        "# One day we may reserve 2 for group Roads",
        "# We have no reportlog yet",
        "## \tEXCLUDE DRAW USER bob # he has left",
        "# TIMEOUTALL 3600 # MAX 2 DRAW USER ann",
        "# Off since June: MAX 2 DRAW USER ann",
        "# No rules are wanted, so do not include any user here",
        "# The group Roads has a timeout of 3600",
        "# Give each group a timeout of 3600",
        "# GROUP and HOST_GROUP lines come first",
        "# MAX 2 DRAW GROUP Roads replaces MAX 3 DRAW GROUP Roads\nTIMEOUTALL 60",
        "# MAX 2 DRAW USER ann # was MAX 3 DRAW USER ann\nTIMEOUTALL 60",
        "# Write INCLUDE feature USER name or EXCLUDE feature USER name\nTIMEOUTALL 60",
        "# We tried TIMEOUTALL 60, TIMEOUTALL 600\nTIMEOUTALL 3600",
        "# We use TIMEOUTALL seconds MAX 2 DRAW for each NOLOG line",
        "GROUP Roads ann max linger\n",
        "TIMEOUTALL 3600 # one hour",
    ],
)
def test_comments_and_rules_that_are_commented_out(text):
    assert joined(text) == []


def test_lint_knows_such_a_file_and_points_at_the_first_option(tmp_path, capsys):
    (tmp_path / "acme.opt").write_text(" ".join(LINES))
    assert cli.main(["license", "lint", str(tmp_path / "acme.opt")]) == 0
    assert f"line 1, column 15: warning: {LOST_LINE_ENDS}" in capsys.readouterr().out
