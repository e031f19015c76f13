"""Each line of the table in docs/howto/clusters.md is measured by a test."""

from __future__ import annotations

from pathlib import Path

from tests.system.clusters.recipes import table


def test_each_line_of_the_table_has_a_test() -> None:
    """The tests name the first two columns; they run by ``make test-clusters``."""
    tests = "\n".join(path.read_text("utf-8") for path in Path(__file__).parent.glob("test_*.py"))
    assert len(table()) > 10
    assert [row for row in table() if f'"{row[0]}", "{row[1]}"' not in tests] == []
