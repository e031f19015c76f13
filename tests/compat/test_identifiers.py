"""Released identifiers and gettext message IDs keep their spelling.

A project-wide rename passes the other tests, because the client and the servers still agree. But it
breaks applications, other clients, existing files and publishers' translations.
"""

import tomllib
from pathlib import Path

import pytest

from palclient.translation.released_texts import list_message_ids
from tests.compat.source_strings import PACKAGES, message_ids, string_literals, translatable_texts
from tests.support.releases import (
    CURRENT_SOURCE,
    DESKTOP_RELEASES,
    RELEASES,
    ROOT,
    SourceTree,
    release_source,
)

IDENTIFIERS_FILE = Path(__file__).with_name("released_identifiers.toml")


def missing_identifiers(source, package):
    """Return the package's released identifiers that are not string literals in ``source``."""
    identifiers = tomllib.loads(IDENTIFIERS_FILE.read_text("utf-8"))[package].split()
    return sorted(set(identifiers) - string_literals(source, package))


def undocumented_message_ids(removed_ids, page):
    """Return the message IDs that a Markdown page does not quote in backticks."""
    page = " ".join(page.replace("\\|", "|").split())
    return {text for text in removed_ids if f"`{' '.join(text.split())}`" not in page}


@pytest.mark.parametrize("package", PACKAGES)
def test_released_identifiers_still_appear_in_source(package):
    missing = missing_identifiers(CURRENT_SOURCE, package)
    assert not missing, f"Restore {missing} in {package}, or see {IDENTIFIERS_FILE.name}."


@pytest.mark.parametrize("package", PACKAGES)
def test_listed_identifiers_exist_in_latest_release(package):
    unreleased = missing_identifiers(release_source(RELEASES[-1]), package)
    assert not unreleased, f"Remove {unreleased} from {IDENTIFIERS_FILE.name} until released."


def test_identifier_check_reports_renamed_identifier_as_missing(tmp_path):
    """A released identifier counts as present only if it is a whole string literal.

    The sample keeps "loan", but has "idle_s" only as a variable name and inside a message.
    """
    package = tmp_path / "palserver"
    package.mkdir()
    (package / "fields.py").write_text(
        'idle_s = ["loan", "idle_seconds", "idle_s is invalid"]', "utf-8"
    )
    missing = missing_identifiers(SourceTree(directory=tmp_path), "palserver")
    assert "idle_s" in missing
    assert "loan" not in missing


@pytest.mark.parametrize("commit", DESKTOP_RELEASES)
def test_removed_message_ids_are_listed_on_upgrade_page(commit):
    """Otherwise publishers would not learn that one of their translations is no longer used."""
    released_ids = message_ids(release_source(commit))
    assert "Try again" in released_ids
    current_ids = set().union(*map(list_message_ids, translatable_texts(CURRENT_SOURCE)))
    page = (ROOT / "docs/upgrade.md").read_text("utf-8")

    undocumented = undocumented_message_ids(released_ids - current_ids, page)
    assert not undocumented, (
        "Add these IDs to palclient/translation/released_texts.py, or list them in backticks in"
        f" docs/upgrade.md: {sorted(undocumented)}"
    )


def test_removed_message_id_counts_as_documented_only_in_backticks():
    assert undocumented_message_ids({"Try again"}, "Try again later.") == {"Try again"}
    assert not undocumented_message_ids({"Try again"}, "The button `Try\nagain` has a new text.")
