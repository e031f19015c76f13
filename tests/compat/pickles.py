"""Exchange pickles between two versions."""

import json

from tests.support.releases import home_environment


def exchange_pickles(program, source, directory, other_output=None):
    """Return what a version has pickled, and what it loads from another version's output."""
    arguments = []
    if other_output:
        (directory / "other.json").write_text(json.dumps(other_output))
        arguments.append("other.json")
    return json.loads(source.run(program, *arguments, cwd=directory, **home_environment(directory)))
