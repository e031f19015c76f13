"""Translate the texts for end users with gettext, in the domain ``palclient``.

``tools/translation_template.sh`` collects them for ``locale/palclient.pot``.
"""

from __future__ import annotations

from typing import Protocol

DOMAIN = "palclient"


class Translation(Protocol):
    """What palclient uses of ``gettext.NullTranslations``."""

    def gettext(self, message: str, /) -> str:
        """Return the translation of a text."""


_installed: Translation | None = None


def install_translation(translation: Translation | None) -> None:
    """Set the translation catalog for the license dialog and ``error.user_message``.

    Args:
        translation: The result of ``gettext.translation("palclient", ...)``, or any object with a
            ``gettext`` method. None restores the default: the catalog that gettext finds for the
            domain ``palclient`` and the language of the environment.
    """
    global _installed  # noqa: PLW0603 - a process has one language, as in gettext itself
    _installed = translation


def mark(text: str) -> str:
    """Mark a text for the template; `translate` is applied to it later."""
    return text


def translate(text: str, /, **values: object) -> str:
    """Return the translation of ``text``, with the values in place of its ``{names}``."""
    from gettext import dgettext  # only programs that show a text pay for the import

    translated = dgettext(DOMAIN, text) if _installed is None else _installed.gettext(text)
    try:
        return translated.format(**values)
    except (LookupError, ValueError, AttributeError, TypeError):
        # A translator's mistake in a placeholder must not keep the user from a license.
        return text.format(**values)
