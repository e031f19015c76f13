"""The repair of a mailed license and its installation end soon, and lose nothing in silence."""

from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from palclient import read_license_file
from palclient.licenses.file import line_restorer
from palclient.licenses.file.repair import find_repair_limit_warning
from tests.support.mailed_licenses import (
    NEW_LICENSE,
    NEW_SIGNATURES,
    check_install,
    check_repair,
    installed_license,
    mailed_license,
)

pytestmark = pytest.mark.long

INPUTS = st.binary(min_size=3, max_size=40)
FEW = settings(max_examples=max(10, settings().max_examples // 8))
HEAD = "FEATURE a acme 1.0 permanent uncounted HOSTID=ANY"
SIGN = f" SIGN=ed25519:{'a' * 64}:{'b' * 128}\n"


@FEW
@given(INPUTS)
def test_any_mishaps_are_repaired_within_the_bound(raw):
    mailed_license(raw)


@FEW
@given(INPUTS)
def test_any_mishaps_are_installed_or_refused_within_the_bound(raw):
    installed_license(raw)


@FEW
@given(st.integers(0, 150), st.integers(0, 280))
def test_a_license_without_its_start_or_end_is_whole_or_the_user_is_told(start, end):
    added, is_told = check_install(NEW_LICENSE[start : len(NEW_LICENSE) - end].encode())
    assert (added == NEW_SIGNATURES) != is_told


COSTLY = {
    "short words": "FEATURE a\n" + "\xe9 b\n" * 250 + SIGN,
    "short words in a valid line": f"{HEAD}\n" + "\xe9 b\n" * 250 + SIGN,
    "dates": f"{HEAD}\n" + "START=\xe9\n" * 100 + SIGN,
    "host IDs": f'{HEAD} HOSTID="\n' + "\xe9 b\n" * 100 + f'"{SIGN}',
    "many lines": "".join(f"{HEAD} N={n}\n" + "\xe9=b\n" * 9 + SIGN for n in range(5)),
    "each step of the repair": f"Server data\u2019\n\nHere: {HEAD}\n" + "\xe9=b\n" * 9 + SIGN * 2,
}


@pytest.mark.parametrize("name", COSTLY)
def test_a_costly_text_is_refused_within_the_bound(name):
    check_repair(COSTLY[name].encode())
    assert check_install(COSTLY[name].encode()) == (set(), True)


def test_a_line_of_many_words_gets_few_guesses_of_the_real_limit():
    with patch.object(
        line_restorer, "has_validly_signed_line", wraps=line_restorer.has_validly_signed_line
    ) as check:
        read = read_license_file(COSTLY["short words"].encode())
    assert 0 < check.call_count < 50
    assert find_repair_limit_warning(read).line == 1
