"""The file name and date arguments of ``palclient license``."""

from __future__ import annotations

from argparse import ArgumentTypeError
from datetime import date

import pytest

from palclient.cli.license.arguments import parse_day, parse_expiry
from tests.support.license_cli import TRIAD_LICENSE_OPTIONS, run_license


@pytest.mark.parametrize(
    "arguments",
    [
        ["lint", ""],
        ["lint", "--options", ""],
        ["lint", "x", "--ini", ""],
        ["show", ""],
        ["new", "", *TRIAD_LICENSE_OPTIONS],
    ],
)
def test_empty_file_name_is_usage_error(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """An unset shell variable must not pass as a file without problems."""
    with pytest.raises(SystemExit) as exc_info:
        run_license(capsys, *arguments)
    assert exc_info.value.code == 2  # ExitCode.USAGE
    assert "file name is empty" in capsys.readouterr().err


def test_dates_parse_in_iso_and_license_file_format() -> None:
    assert (
        parse_day("2030-12-31")
        == parse_day("31-dec-2030")
        == parse_day("31-DEC-2030")
        == date(2030, 12, 31)
    )
    assert parse_expiry("permanent") is None


def test_invalid_date_is_rejected() -> None:
    for text in ("", "x", "31-dec-", "31-foo-2030", "2030-02-31", "31/12/2030"):
        with pytest.raises(ArgumentTypeError, match="must be a date such as 2030-12-31, got "):
            parse_day(text)
