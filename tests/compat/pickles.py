"""Exchange pickles between two versions."""

import json

from tests.support.releases import home_environment


def exchange_pickles(program, source, directory, other_output=None):
    """Run a ``pickled_*`` program with the version in ``source``, and return its JSON output.

    The output describes that version's objects under "own". Given another version's output, the
    program also unpickles its objects and describes them under "loaded".
    """
    arguments = []
    if other_output:
        (directory / "other.json").write_text(json.dumps(other_output))
        arguments.append("other.json")
    return json.loads(source.run(program, *arguments, cwd=directory, **home_environment(directory)))
