"""Matching a misspelled INI key to TLS, CAFILE or PROXY."""

import pytest

from palclient.formats.ini_key_matching import (
    match_known_alias,
    match_similar_name,
    normalize_key_name,
)


@pytest.mark.parametrize(
    "name, expected",
    [
        (" ca_file-2 ", "CAFILE2"),
        ("TLSé", "TLS"),
        ("\uff21\uff3a\uff41\uff5a", "AZAZ"),  # Full-width letters
        ("\u0420R\u039fXY", "PROXY"),  # Cyrillic and Greek lookalikes
    ],
)
def test_key_name_is_normalized_to_uppercase_ascii(name, expected):
    assert normalize_key_name(name) == expected


@pytest.mark.parametrize(
    "alias, setting", [("USESSL", "TLS"), ("CABUNDLE", "CAFILE"), ("EXPORTHTTPSPROXY", "PROXY")]
)
def test_known_alias_matches_its_setting(alias, setting):
    assert match_known_alias(alias) == setting


@pytest.mark.parametrize("name", ["", "TLSVERSION", "LICENSEACCESSKEY"])
def test_unrelated_key_is_not_known_alias(name):
    assert match_known_alias(name) == ""


@pytest.mark.parametrize(
    "name, value, setting",
    [
        ("TL", "yes", "TLS"),
        ("TTLS", "1", "TLS"),
        ("SLT", "on", "TLS"),
        ("ENCRYPT", ' "True" ', "TLS"),
        ("TRUSTSTORE", "root.crt", "CAFILE"),
        ("ACFILE", "root.pem", "CAFILE"),
        ("PROX", "system", "PROXY"),
        ("ROXY", "system", "PROXY"),
        ("PROXI", "https://gate", "PROXY"),
        ("PROXEY", "http://gate", "PROXY"),
    ],
)
def test_similar_key_with_plausible_value_matches_setting(name, value, setting):
    assert match_similar_name(name, value) == setting


@pytest.mark.parametrize(
    "name, value",
    [
        ("TTL", "1"),
        ("XLS", "yes"),
        ("TLSX", "yes"),
        ("T", "yes"),
        ("TTLSS", "yes"),
        ("AUTOSAVE", "yes"),
        ("KEYFILE", "key.pem"),
        ("HOMEPAGE", "http://gate"),
        ("PRO", "system"),
    ],
)
def test_unrelated_key_with_plausible_value_matches_no_setting(name, value):
    assert match_similar_name(name, value) == ""


@pytest.mark.parametrize(
    "name, value", [("LTS", "2024"), ("CADFILE", "a.dwg"), ("PROX", "near"), ("PROX", "wide")]
)
def test_similar_key_with_implausible_value_matches_no_setting(name, value):
    assert match_similar_name(name, value) == ""
