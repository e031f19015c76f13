"""Compare the error texts of docs/reference/servername.md with those that palclient raises."""

from __future__ import annotations

import dataclasses

import pytest

from palclient.errors import ConfigError
from palclient.formats.ini import read_ini
from tests.support.doc_pages import assert_documented_output, read_doc_examples

INI_PATH = r"C:\ProgramData\palclient\palclient.ini"


def seen(content: str) -> str:
    """Return the output for this INI file."""
    document = dataclasses.replace(read_ini(content.encode()), path=INI_PATH)
    with pytest.raises(ConfigError) as caught:
        document.servername()
    return f"{caught.value}\n"


def test_the_page_shows_the_actual_messages() -> None:
    """N6."""
    assert_documented_output("servername.md", "ini", seen)


def test_the_examples_are_distinct() -> None:
    """Guard against an empty page, for which the test above would pass."""
    shown = read_doc_examples("servername.md", "ini")
    assert len(shown) == len(set(shown)) >= 20
