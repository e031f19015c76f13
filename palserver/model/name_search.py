"""The form in which the console's searches compare names."""

from __future__ import annotations

from unicodedata import combining, normalize

from palclient.text.excerpt import escape_as_word

# Unicode does not decompose these letters into a base letter and an accent.
_PLAIN_LETTERS = str.maketrans("øłđðħ\N{LATIN SMALL LETTER DOTLESS I}", "olddhi")


def fold_name(name: str) -> str:
    """Remove a name's case and accents, and write its spaces as ``_``, as the logs do.

    >>> fold_name("José García"), fold_name("SØREN")
    ('jose_garcia', 'soren')
    """
    if not name.isascii():
        letters = normalize("NFKD", escape_as_word(name)).casefold()
        name = "".join(char for char in letters if not combining(char)).translate(_PLAIN_LETTERS)
    return name and escape_as_word(name.lower())
