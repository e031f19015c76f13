"""Which license lines a SUPERSEDE attribute deactivates."""

from __future__ import annotations

from datetime import date

import pytest

from palclient.licenses.file.checks import check_expiry
from tests.support.license_parsing import (
    HEADER,
    SIGN,
    list_diagnostics,
    parse_license,
)


def list_active_line_numbers(text: str) -> list[int]:
    """Return the numbers of the lines that no other line supersedes."""
    return [line.line for line in parse_license(text).features if not line.superseded_by]


@pytest.mark.parametrize(
    "lines, expected",
    [
        (["f ISSUED=1-jan-2008", "f SUPERSEDE ISSUED=1-jan-2009"], [2]),
        # The order in the file does not matter, and START= stands for ISSUED=.
        (["f SUPERSEDE START=1-jan-2009", "f START=1-jan-2008"], [1]),
        # A line without a date is older than any other.
        (["f", "f SUPERSEDE ISSUED=1-jan-2009"], [2]),
        # Lines of the same date add up.
        (["f", "f SUPERSEDE ISSUED=1-jan-2009", "f SUPERSEDE ISSUED=1-jan-2009"], [2, 3]),
        (["f", "f SUPERSEDE ISSUED=1-jan-2009", "f ISSUED=2-jan-2009"], [2, 3]),
        # A list names the features; it need not contain the line's own.
        (["f", "g", "h", 'h SUPERSEDE="f g" ISSUED=1-jan-2009'], [3, 4]),
        (["g", "f SUPERSEDE ISSUED=1-jan-2009"], [1, 2]),
        # Without a date nothing is earlier.
        (["f", "f SUPERSEDE"], [1, 2]),
    ],
)
def test_supersede_deactivates_lines_issued_earlier(lines: list[str], expected: list[int]) -> None:
    """Each input line is a feature name and its attributes, such as "f ISSUED=1-jan-2008"."""
    text = "".join(
        f"INCREMENT {name} palisade 1.0 permanent 5 {attributes} {SIGN}\n"
        for name, _, attributes in (line.partition(" ") for line in lines)
    )
    assert list_active_line_numbers(text) == expected


def test_supersede_does_not_affect_other_vendor() -> None:
    """Two vendors may sell features with the same name."""
    text = f"INCREMENT f a 1.0 permanent 5 {SIGN}\n"
    assert list_active_line_numbers(
        f"{text}INCREMENT f b 1.0 permanent 5 SUPERSEDE ISSUED=1-jan-2009"
    ) == [1, 2]


def test_superseded_line_gets_no_warning() -> None:
    text = (
        f"{HEADER}FEATURE f palisade 1.0 1-jan-2009 5 ISSUED=1-jan-2008 {SIGN}\n"
        f"FEATURE f palisade 1.0 permanent 5 SUPERSEDE ISSUED=1-jan-2009 {SIGN}\n"
    )
    assert list_diagnostics(text) == []
    assert check_expiry(parse_license(text), date(2030, 1, 1)) == ()
