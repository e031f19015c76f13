"""A catalog made for the latest release still translates each text, even a reworded one."""

import gettext
import re

import pytest

from palclient import install_translation
from palclient.translation import translate
from palclient.translation.released_texts import RELEASED_IDS, list_message_ids
from tests.compat.words import marked_texts, message_ids
from tests.support.releases import CURRENT_SOURCE, DESKTOP_RELEASES, RELEASES, release_source

NEW_TEXTS = set()
"""Texts added since the latest release. A reworded text belongs in ``RELEASED_IDS`` instead."""


class Catalog(gettext.NullTranslations):
    """Translates the given IDs by enclosing them in angle brackets."""

    def __init__(self, ids):
        super().__init__()
        self.ids = ids

    def gettext(self, message):
        """Return the translation, or the message itself if there is none."""
        return f"<{message}>" if message in self.ids else message


def placeholders(text):
    return set(re.findall(r"\{(\w+)", text))


def show(text):
    """Translate a text, and leave its placeholders in the result."""
    return translate(text, **{name: f"{{{name}}}" for name in placeholders(text)})


@pytest.fixture(autouse=True)
def _english():
    yield
    install_translation(None)


def test_the_catalog_of_the_latest_release_translates_each_text():
    install_translation(Catalog(message_ids(release_source(RELEASES[-1]))))
    texts = marked_texts(CURRENT_SOURCE)
    assert "Try again" in texts
    untranslated = {text for text in texts if not show(text).startswith("<")}
    assert untranslated == NEW_TEXTS, (
        "Add each reworded text to palclient/translation/released_texts.py."
    )


@pytest.mark.parametrize("commit", RELEASES[RELEASES.index("b1775fb5") :])
def test_catalogs_since_0_7_0_lose_no_translation(commit):
    released_ids = message_ids(release_source(commit))
    install_translation(Catalog(released_ids))
    used_ids = {show(text)[1:-1] for text in marked_texts(CURRENT_SOURCE)}
    assert released_ids - used_ids == set()


def test_each_entry_maps_a_current_text_to_a_released_id_with_the_same_placeholders():
    released_ids = set().union(
        *(message_ids(release_source(commit)) for commit in DESKTOP_RELEASES)
    )
    reachable_ids = set().union(*map(list_message_ids, marked_texts(CURRENT_SOURCE)))
    assert not RELEASED_IDS.keys() - reachable_ids
    assert not set(RELEASED_IDS.values()) - released_ids
    for text, released_id in RELEASED_IDS.items():
        assert placeholders(text) == placeholders(released_id), text


def test_the_current_id_takes_precedence():
    install_translation(Catalog({*RELEASED_IDS, *RELEASED_IDS.values()}))
    assert [show(text) for text in RELEASED_IDS] == [f"<{text}>" for text in RELEASED_IDS]


@pytest.mark.parametrize("catalog", [None, Catalog(set())])
def test_without_a_translation_the_current_english_text_is_shown(catalog):
    install_translation(catalog)
    assert [show(text) for text in RELEASED_IDS] == list(RELEASED_IDS)


def test_the_default_catalog_also_falls_back(monkeypatch):
    catalog = Catalog(set(RELEASED_IDS.values()) - RELEASED_IDS.keys())
    monkeypatch.setattr(gettext, "dgettext", lambda _domain, text: catalog.gettext(text))
    for text in RELEASED_IDS:
        assert show(text) == f"<{list_message_ids(text)[-1]}>"


def test_text_reworded_twice_uses_newest_translation():
    oldest = "Your administrator has taken back your license for {feature}."
    previous = "Your administrator has revoked your license for {feature}."
    current = f"{previous} Close this window, save your work, and then try again."
    install_translation(Catalog({oldest}))
    assert show(current) == f"<{oldest}>"
    install_translation(Catalog({oldest, previous}))
    assert show(current) == f"<{previous}>"
