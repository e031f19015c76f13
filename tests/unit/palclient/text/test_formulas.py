"""No cell of a CSV file is a formula, whichever delimiter a spreadsheet splits it at."""

import csv
import io
from itertools import product

import pytest

from palclient.text.formulas import escape_cell, unescape_cell

TEXTS = [
    "".join(characters) for size in range(5) for characters in product("x;,=\"' \r\n", repeat=size)
]


@pytest.mark.parametrize("delimiter", ",;")
@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_NONNUMERIC])
def test_no_cell_is_formula(delimiter, quoting):
    for text in ("x;=1+1;", "x;+1", "x;-1", "x;@A1", *TEXTS):
        file = io.StringIO(newline="")
        csv.writer(file, quoting=quoting).writerow(["user", escape_cell(text), 1])
        file.seek(0)
        cells = [cell for row in csv.reader(file, delimiter=delimiter) for cell in row]
        assert not any(cell.lstrip().startswith(tuple("=+-@")) for cell in cells), text


def test_escaping_is_reversible():
    assert [unescape_cell(escape_cell(text)) for text in TEXTS] == TEXTS


@pytest.mark.parametrize("text", ["Doe, Jo", "a;b", "a-b@c", "O'Neil", '"Jo"', "a\r\nb"])
def test_ordinary_text_is_unchanged(text):
    assert escape_cell(text) == text
