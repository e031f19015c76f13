"""A catalog made for the latest release still translates each text, even a reworded one."""

import gettext
import re

import pytest

from palclient import install_translation
from palclient.translation import translate
from palclient.translation.released_texts import RELEASED_IDS, list_message_ids
from tests.compat.source_strings import message_ids, translatable_texts
from tests.support.releases import CURRENT_SOURCE, DESKTOP_RELEASES, RELEASES, release_source

NEW_TEXTS = {
    (
        "The license has expired according to this computer's clock. Check this computer's date, or"
        " ask your administrator."
    )
}
"""Texts added since the latest release. A reworded text belongs in ``RELEASED_IDS`` instead."""


class StubCatalog(gettext.NullTranslations):
    """Translates the given IDs by enclosing them in angle brackets."""

    def __init__(self, ids):
        super().__init__()
        self.ids = ids

    def gettext(self, message):
        """Return the translation, or the message itself if there is none."""
        return f"<{message}>" if message in self.ids else message


def placeholders(text):
    return set(re.findall(r"\{(\w+)", text))


def translate_template(text):
    """Translate a text, and leave its placeholders in the result."""
    return translate(text, **{name: f"{{{name}}}" for name in placeholders(text)})


@pytest.fixture(autouse=True)
def _reset_translation():
    yield
    install_translation(None)


def test_latest_released_catalog_translates_every_existing_text():
    install_translation(StubCatalog(message_ids(release_source(RELEASES[-1]))))
    texts = translatable_texts(CURRENT_SOURCE)
    assert "Try again" in texts
    # The stub catalog translates a known message ID to "<ID>".
    untranslated = {text for text in texts if not translate_template(text).startswith("<")}
    assert untranslated == NEW_TEXTS, (
        "Add each reworded text to palclient/translation/released_texts.py."
    )


@pytest.mark.parametrize("commit", RELEASES[RELEASES.index("b1775fb5") :])
def test_catalogs_since_0_7_0_lose_no_translation(commit):
    released_ids = message_ids(release_source(commit))
    install_translation(StubCatalog(released_ids))
    # The stub catalog translates a known message ID to "<ID>".
    used_ids = {translate_template(text)[1:-1] for text in translatable_texts(CURRENT_SOURCE)}
    assert released_ids - used_ids == set()


def test_reworded_texts_map_to_released_ids_with_same_placeholders():
    """Each ``RELEASED_IDS`` entry must map a text that is in use to an ID that was released."""
    released_ids = set().union(
        *(message_ids(release_source(commit)) for commit in DESKTOP_RELEASES)
    )
    reachable_ids = set().union(*map(list_message_ids, translatable_texts(CURRENT_SOURCE)))
    assert not RELEASED_IDS.keys() - reachable_ids
    assert not set(RELEASED_IDS.values()) - released_ids
    for text, released_id in RELEASED_IDS.items():
        assert placeholders(text) == placeholders(released_id), text


def test_current_message_id_takes_precedence_over_released_id():
    """If a catalog has both wordings of a reworded text, the current one's translation is used.

    ``RELEASED_IDS`` maps reworded texts to their old IDs. The stub translates ID to "<ID>".
    """
    install_translation(StubCatalog({*RELEASED_IDS, *RELEASED_IDS.values()}))
    assert [translate_template(text) for text in RELEASED_IDS] == [
        f"<{text}>" for text in RELEASED_IDS
    ]


@pytest.mark.parametrize("catalog", [None, StubCatalog(set())])
def test_untranslated_reworded_text_uses_current_english_wording(catalog):
    install_translation(catalog)
    assert [translate_template(text) for text in RELEASED_IDS] == list(RELEASED_IDS)


def test_default_gettext_catalog_falls_back_to_released_ids(monkeypatch):
    """Without ``install_translation``, a reworded text is still translated through its old ID.

    The catalog has only the oldest ID of each reworded text, and translates it to "<ID>".
    """
    catalog = StubCatalog(set(RELEASED_IDS.values()) - RELEASED_IDS.keys())
    monkeypatch.setattr(gettext, "dgettext", lambda _domain, text: catalog.gettext(text))
    for text in RELEASED_IDS:
        assert translate_template(text) == f"<{list_message_ids(text)[-1]}>"


def test_text_reworded_twice_uses_newest_translation():
    oldest = "Your administrator has taken back your license for {feature}."
    previous = "Your administrator has revoked your license for {feature}."
    current = f"{previous} Close this window, save your work, and then try again."
    install_translation(StubCatalog({oldest}))
    assert translate_template(current) == f"<{oldest}>"
    install_translation(StubCatalog({oldest, previous}))
    assert translate_template(current) == f"<{previous}>"
