"""Decide what a screen reader says when the dialog's page changes.

Screen readers only read labels when a window opens, but the dialog reuses one window for all pages.
"""

from __future__ import annotations

from palclient.dialog.pages.model import LabeledRow, Page

# Orca skips labels with fewer words when it reads a new window.
_MIN_LABEL_WORDS = 3


class AnnouncementQueue:
    """Collects the texts that have appeared since the last announcement.

    The table of holders is left out, because it can be long and changes while the user waits.
    """

    def __init__(self) -> None:
        self._page: Page | None = None
        self._pending_texts: set[str] = set()

    def add_page(self, page: Page) -> None:
        """Record the page that is now displayed."""
        self._pending_texts.update(_find_new_texts(page, self._page))
        self._page = page

    def pop_announcement(self) -> str:
        """Return the new texts that are still displayed, one per line, or an empty string."""
        assert self._page is not None
        texts = [text for text in _list_texts(self._page) if text in self._pending_texts]
        self._pending_texts.clear()
        return "\n".join(texts)


def _find_new_texts(page: Page, previous: Page | None) -> list[str]:
    """Return the texts of ``page`` that the user has not heard yet."""
    texts = _list_texts(page)
    if previous is None:
        rows = _format_rows((*page.facts, *page.contacts))
        return [text for text in texts if text in rows or len(text.split()) < _MIN_LABEL_WORDS]
    if page.state is not previous.state:
        return texts
    previous_texts = _list_texts(previous)
    new_texts = [text for text in texts if text not in previous_texts]
    # The user may have made the same mistake again.
    if page.input_revision != previous.input_revision:
        new_texts.append(page.problem)
    return new_texts


def _list_texts(page: Page) -> list[str]:
    """Return the page's texts from the top down."""
    texts = (
        page.heading,
        page.text,
        page.note,
        *_format_rows(page.facts),
        page.problem,
        page.status,
        *_format_rows(page.contacts),
    )
    return list(filter(None, texts))


def _format_rows(rows: tuple[LabeledRow, ...]) -> list[str]:
    return [f"{row.label} {row.value}" for row in rows]
