"""Quote untrusted text safely in messages, optionally with a caret under one character."""

from __future__ import annotations

from palclient.messages.secrecy import hide_secrets

MAX_EXCERPT_LENGTH = 100  # About one terminal line.


def escape_unprintable(text: str, *, limit: int | None = None, keep: str = "") -> str:
    """Escape unprintable characters, except those in ``keep``, so that text is safe to print.

    Text longer than ``limit`` characters is truncated and ends with ``...``.
    """
    if limit is not None and len(text) > limit:
        text = f"{text[:limit]}..."
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() or char in keep else ascii(char)[1:-1] for char in text
    )


def format_excerpt(text: str) -> str:
    """Prepare ``text`` for a message: redact secrets, escape it and truncate it."""
    return escape_unprintable(hide_secrets(text), limit=MAX_EXCERPT_LENGTH)


def escape_as_word(text: str) -> str:
    """Return ``text`` as one word, so that no name can add a line or shift a column."""
    if text.isprintable() and " " not in text:
        return text or "-"
    return "".join(char if char.isprintable() and not char.isspace() else "_" for char in text)


def mark_position(text: str, position: int) -> str:
    """Format ``text`` with a caret below the character at the 0-based ``position``.

    Long text is truncated around that character. Both output lines start with a newline.
    """
    text = hide_secrets(text, keeps_length=True)
    start = max(0, position - MAX_EXCERPT_LENGTH // 2) if len(text) > MAX_EXCERPT_LENGTH else 0
    ellipsis = "..." if start else ""
    before = escape_unprintable(ellipsis + text[start:position], keep="\t")
    remaining_length = start + MAX_EXCERPT_LENGTH - position
    after = escape_unprintable(text[position:], limit=remaining_length, keep="\t")
    padding = "".join(map(_pad, before))
    return f"\n    {before}{after}\n    {padding}^"


def _pad(char: str) -> str:
    """Return whitespace with the same terminal width as ``char``."""
    if char == "\t" or char.isascii():
        return "\t" if char == "\t" else " "
    import unicodedata

    if unicodedata.combining(char):
        return ""
    return "  " if unicodedata.east_asian_width(char) in "WF" else " "
