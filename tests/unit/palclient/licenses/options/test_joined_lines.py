"""Options files that have lost their line breaks get a warning, but ordinary comments do not."""

import pytest

from palclient import cli, read_options_file
from palclient.licenses.options.reader import LOST_LINE_ENDS

OPTION_LINES = ["# Example Ltd", "TIMEOUTALL 3600", "GROUP Roads ann bob", "MAX 2 DRAW GROUP Roads"]


def find_joined_lines(text):
    """Parse an options file, and return the line numbers with a warning about lost line breaks."""
    problems = read_options_file(text.encode()).problems
    return [problem.line for problem in problems if problem.message == LOST_LINE_ENDS]


@pytest.mark.parametrize(
    "separator", [" ", "", "\t", "  ", "\x85", "\u2028", "\f", "\\n", "\\r\\n", "^M", "<br>", " ; "]
)
def test_joined_lines_are_detected_with_any_separator(separator):
    assert find_joined_lines(separator.join(OPTION_LINES)) == [1]
    assert find_joined_lines("LINGER DRAW 5\n" + separator.join(OPTION_LINES) + separator) == [2]


@pytest.mark.parametrize(
    "line",
    [
        " ".join(OPTION_LINES).lower(),
        "######## TIMEOUTALL 3600 EXCLUDE DRAW USER bob",
        "# Idle TIMEOUTALL 3600 # Guests EXCLUDEALL HOST guest* # The end",
        '# Ltd EXCLUDE "DRAW VERSION=2" USER "Bo Li" GROUPCASEINSENSITIVE ON',
        "# Ltd HOST_GROUP lab pc1 pc2 RESERVE 1 DRAW HOST_GROUP lab",
        "GROUP Roads ann bob MAX 2 DRAW GROUP Roads",
        "  host_group lab pc1 pc2 TIMEOUTALL 60 LINGER DRAW 5",
        "TIMEOUTALL 3600 # Roads GROUP Roads ann MAX 2 DRAW GROUP Roads",
    ],
)
def test_options_joined_to_comment_or_group_are_detected(line):
    assert find_joined_lines(f"# Rules\n{line}\nLINGER MESH 5") == [2]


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
def test_ambiguous_comment_is_flagged_only_if_file_has_no_other_line(line):
    """A comment such as "# Ltd EXCLUDE DRAW USER bob" may be two joined lines, or just a remark."""
    assert find_joined_lines(f"\n{line}\n") == [2]
    assert find_joined_lines(f"{line}\n# Another comment") == []


@pytest.mark.parametrize(
    "text",
    [
        "\n".join(f"# {line}" for line in OPTION_LINES),
        "\r".join(OPTION_LINES),
        "\n".join(f"# {line}" for line in OPTION_LINES).lower(),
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
def test_prose_and_commented_out_rules_are_not_flagged_as_joined(text):
    assert find_joined_lines(text) == []


def test_lint_warning_points_at_first_joined_option(tmp_path, capsys):
    (tmp_path / "acme.opt").write_text(" ".join(OPTION_LINES))
    assert cli.main(["license", "lint", str(tmp_path / "acme.opt")]) == 0

    # Column 15 follows the leading comment, "# Example Ltd".
    assert f"line 1, column 15: warning: {LOST_LINE_ENDS}" in capsys.readouterr().out
