"""Keep spreadsheets from running the text in a CSV cell as a formula."""

from __future__ import annotations

import re

# Spreadsheets run such a cell as a formula, unless it is prefixed with a quote. Many locales split
# at semicolons. There, the double quotes around our cells protect neither a semicolon nor a line
# break, and those within a cell may be dropped. The last four characters are the full-width forms.
_FORMULA = re.compile(r"(^|[;\n]|\r(?!\n))(?=[\s'\"]*?[=+\-@\t\r\n\uff1d\uff0b\uff0d\uff20])")
_ESCAPED_FORMULA = re.compile(_FORMULA.pattern.replace("(?=", "'(?="))


def escape_cell(text: str) -> str:
    """Put a quote before anything that a spreadsheet would run as a formula."""
    return _FORMULA.sub(r"\1'", text)


def unescape_cell(text: str) -> str:
    """Remove the quotes that `escape_cell` added."""
    return _ESCAPED_FORMULA.sub(r"\1", text)
