"""The words of a release keep their spelling, even if this whole project agrees on another.

Users' programs compare the kinds of events and the causes of errors, other clients read the members
on the wire, INI files have their keys, and translations their message ids. No list here names them:
a word counts if a release's manual sets it as code, and the source has it as a string.
"""

import shutil

import pytest

from palclient.translation.released_texts import list_message_ids
from tests.compat.source_strings import (
    PACKAGES,
    documented,
    message_ids,
    string_literals,
    translatable_texts,
)
from tests.support.releases import (
    CURRENT_SOURCE,
    DESKTOP_RELEASES,
    RELEASES,
    ROOT,
    SourceTree,
    release_source,
)

INCIDENTAL = {
    "palclient": {"keeper", "leases", "turn"}  # the names of private attributes
    | {"PySide6.QtCore"}  # built from the name of the binding
    | {"Other", "look"}  # the private names of a ttk style and of a background call
    | {"mark", "says"}  # the names of groups in regular expressions
    | {"comma", "semicolon", "does"},  # words that were inserted into sentences
    "palserver": {"Entry", "changed", "place"}  # the names of a private class and attributes
    | {"found"}  # a variable in a console template
    | {"back", "Programs"},  # words that were inserted into sentences
    "fakeserver": {"nothing"},  # a word that was inserted into a sentence
}
"""Strings that only happen to be spelled like a word of the manual: no user could see or type them.

Add a string here only if that is so, or if the package still gives or reads it in another way.
"""


def lost_words(source, package):
    """Return the words of the latest release that a package lacks.

    That release has kept the words of the earlier ones, of which only their manuals may tell.
    """
    words = set().union(*map(documented, RELEASES)) & string_literals(
        release_source(RELEASES[-1]), package
    )
    return words - string_literals(source, package) - INCIDENTAL[package]


def lost_messages(source, commit, upgrade_page):
    """Return the message ids of a release that are gone, and not in backticks on the page."""
    page = " ".join(upgrade_page.replace("\\|", "|").split())
    kept = set().union(*map(list_message_ids, translatable_texts(source)))
    gone = message_ids(release_source(commit)) - kept
    return {text for text in gone if f"`{' '.join(text.split())}`" not in page}


@pytest.mark.parametrize("package", PACKAGES)
def test_the_words_of_the_releases_are_kept(package):
    """Each package on its own: a client and a server that rename a member still fit each other."""
    assert not sorted(lost_words(CURRENT_SOURCE, package))


@pytest.mark.parametrize("commit", DESKTOP_RELEASES)
def test_a_message_id_goes_only_if_the_upgrade_page_names_it(commit):
    """A publisher's translation of it is no longer used, and nothing else would tell them."""
    assert "Try again" in message_ids(release_source(commit))
    lost = lost_messages(CURRENT_SOURCE, commit, (ROOT / "docs/upgrade.md").read_text("utf-8"))
    assert not lost, "\n".join(f"`{text}`" for text in sorted(lost))


@pytest.fixture(scope="module")
def renamed(tmp_path_factory):
    """The latest release, with another spelling for a word of each kind."""
    folder = tmp_path_factory.mktemp("renamed")
    old = release_source(RELEASES[-1]).directory
    ignore = shutil.ignore_patterns("__pycache__")
    shutil.copytree(old, folder, ignore=ignore, dirs_exist_ok=True)
    for path in [*folder.rglob("*.py"), *folder.rglob("*.pot")]:
        code = path.read_bytes()
        for word in (b"Try again", b"loan", b"other-machine", b"idle_s", b"LICENSE_SITE_SETTINGS"):
            code = code.replace(b'"%s"' % word, b'"%s2"' % word)
        path.write_bytes(code)
    return SourceTree(folder)


def test_a_renamed_word_is_found(renamed):
    """The guard itself."""
    assert lost_words(renamed, "palserver") == {"loan", "idle_s"}
    assert lost_words(renamed, "palclient") >= {"other-machine", "idle_s", "LICENSE_SITE_SETTINGS"}


def test_a_changed_message_id_is_found_unless_it_is_named(renamed):
    """The guard itself."""
    assert lost_messages(renamed, RELEASES[-1], "Try again later.") == {"Try again"}
    assert not lost_messages(renamed, RELEASES[-1], "The button `Try\nagain` has a new text.")
