"""License keys are redacted from messages."""

import pytest

from palclient.keys.shop import redact_key


@pytest.mark.parametrize(
    "key, text, expected",
    [
        ("e", "the key", "the key"),
        ("t---------h", "the key t---------h", "the key ***"),
        ("KEY-12345", "?k=key%2D12345&", "?k=***&"),
    ],
)
def test_redact_key_hides_key_unless_it_would_match_ordinary_text(key, text, expected):
    assert redact_key(text, key) == expected
