"""Telling the entries of license clients from those of other applications."""

import pytest

from palclient.formats.ini import read_ini
from palclient.redirect.classify import (
    ClassificationRule,
    choose_classification,
    classify_entry,
    explain_add_skipped,
    has_license_evidence,
)
from palclient.redirect.evidence import LazyIniFile


def classify_ini(text, *, is_selected=False, has_selected_name=False):
    """Return the classification of each SERVERNAME entry in the text of an INI file."""
    document = read_ini(text.encode())
    file = LazyIniFile("app.ini", document)
    return [
        classify_entry(file, entry, is_selected=is_selected, has_selected_name=has_selected_name)
        for entry in document.entries()
    ]


def test_entry_with_strongest_evidence_classifies_whole_file():
    # Each value is stronger evidence, for or against a license server, than those before it.
    rules_by_value = {
        "lic1": ClassificationRule.UNKNOWN,
        "https://wiki": ClassificationRule.PROBABLY_UNRELATED,
        "@lic1": ClassificationRule.PROBABLY_LICENSE,
        "db1:5432": ClassificationRule.UNRELATED,
        "27000@lic1": ClassificationRule.LICENSE,
    }
    classifications = []
    for value, rule in rules_by_value.items():
        classifications += classify_ini(f"[Main]\nSERVERNAME={value}")
        strongest = choose_classification(classifications)
        assert strongest.entry.value == value
        assert strongest.rule == rule


@pytest.mark.parametrize("has_selected_name", [False, True])
@pytest.mark.parametrize(
    "value, is_unrelated", [("Main Server lic1", False), ("https://lic1", True)]
)
def test_user_filter_overrides_prose_value_but_not_url(value, is_unrelated, has_selected_name):
    """An entry that matches the user's filter is redirected even if its value looks like prose.

    A URL still marks it as belonging to another application.
    """
    (classification,) = classify_ini(
        f"[Main]\nSERVERNAME={value}", is_selected=True, has_selected_name=has_selected_name
    )
    assert classification.is_unrelated is is_unrelated


@pytest.mark.parametrize(
    "name, text, is_skipped",
    [
        ("app.ini", "", False),
        ("viewer.ini", "[Window]", False),
        ("license.ini", "[SMTP]", False),
        ("app.ini", "[SMTP]\nLICENSE_SITE_SETTINGS=yes", False),
        ("php.ini", "[License]", False),
        ("app.ini", "[Main]\nDSN=erp", True),
        ("app.ini", "[Main]\nDatabase=erp", True),
    ],
)
def test_add_skips_only_files_of_other_applications(name, text, is_skipped):
    file = LazyIniFile(name, read_ini(text.encode()))
    assert bool(not has_license_evidence(file) and explain_add_skipped(file)) is is_skipped
