"""Compare the error texts of docs/reference/servername.md with those that palclient raises."""

from __future__ import annotations

import dataclasses

import pytest

from palclient.errors import ConfigError
from palclient.formats.ini import read_ini
from tests.support.doc_pages import assert_documented_output, read_doc_examples

INI_PATH = r"C:\ProgramData\palclient\palclient.ini"


def servername_error_message(content: str) -> str:
    """Return the error message for an INI file with an invalid SERVERNAME."""
    document = dataclasses.replace(read_ini(content.encode()), path=INI_PATH)
    with pytest.raises(ConfigError) as exc_info:
        document.servername()
    return f"{exc_info.value}\n"


def test_documented_servername_errors_match_actual_messages() -> None:
    assert_documented_output("servername.md", "ini", servername_error_message)


def test_page_has_at_least_20_distinct_examples() -> None:
    """Comparing the documented messages with the real ones would also pass on an empty page."""
    examples = read_doc_examples("servername.md", "ini")
    assert len(examples) == len(set(examples)) >= 20, (
        "Remove the duplicate example from servername.md, or restore the missing ones."
    )
