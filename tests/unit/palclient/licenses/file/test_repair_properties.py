"""Repair and installation of mangled licenses take bounded work and lose nothing silently."""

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

FUZZ_INPUTS = st.binary(min_size=3, max_size=40)
fewer_examples = settings(max_examples=max(10, settings().max_examples // 8))
FEATURE_LINE = "FEATURE a acme 1.0 permanent uncounted HOSTID=ANY"
SIGN = f" SIGN=ed25519:{'a' * 64}:{'b' * 128}\n"


@fewer_examples
@given(FUZZ_INPUTS)
def test_repair_of_random_corruption_takes_bounded_work(fuzz_input):
    """The fuzz target corrupts a signed license, reads it, and limits the function calls."""
    mailed_license(fuzz_input)


@fewer_examples
@given(FUZZ_INPUTS)
def test_install_of_corrupted_license_preserves_existing_licenses(fuzz_input):
    """The fuzz target asserts this, and that the installation stays within a budget of calls."""
    installed_license(fuzz_input)


@fewer_examples
@given(st.integers(0, 150), st.integers(0, 280))
def test_truncated_license_is_either_fully_installed_or_reported(cut_from_start, cut_from_end):
    added_signatures, is_reported = check_install(
        NEW_LICENSE[cut_from_start : len(NEW_LICENSE) - cut_from_end].encode()
    )
    is_complete = added_signatures == NEW_SIGNATURES
    assert is_complete != is_reported


WORST_CASE_TEXTS = {
    "short words": "FEATURE a\n" + "\xe9 b\n" * 250 + SIGN,
    "short words in a valid line": f"{FEATURE_LINE}\n" + "\xe9 b\n" * 250 + SIGN,
    "dates": f"{FEATURE_LINE}\n" + "START=\xe9\n" * 100 + SIGN,
    "host IDs": f'{FEATURE_LINE} HOSTID="\n' + "\xe9 b\n" * 100 + f'"{SIGN}',
    "many lines": "".join(f"{FEATURE_LINE} N={n}\n" + "\xe9=b\n" * 9 + SIGN for n in range(5)),
    "each step of the repair": f"Server data\u2019\n\nHere: {FEATURE_LINE}\n"
    + "\xe9=b\n" * 9
    + SIGN * 2,
}


@pytest.mark.parametrize("name", WORST_CASE_TEXTS)
def test_worst_case_text_is_rejected_with_bounded_work(name):
    """Each text has very many candidate repairs. Both checks limit the function calls."""
    check_repair(WORST_CASE_TEXTS[name].encode())
    added_signatures, is_reported = check_install(WORST_CASE_TEXTS[name].encode())
    assert added_signatures == set()
    assert is_reported


def test_repair_of_heavily_wrapped_line_stops_at_default_limit():
    """Each guess at the original line costs a signature check, so the guesses must be limited."""
    with patch.object(
        line_restorer, "has_validly_signed_line", wraps=line_restorer.has_validly_signed_line
    ) as signature_check:
        license_file = read_license_file(WORST_CASE_TEXTS["short words"].encode())
    assert 0 < signature_check.call_count < 50
    assert find_repair_limit_warning(license_file).line == 1
