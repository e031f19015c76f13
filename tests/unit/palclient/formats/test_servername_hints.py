"""Edge cases of the position and advice that are reported for an invalid SERVERNAME."""

import pytest

from palclient.formats.servername_hints import find_syntax_problem


@pytest.mark.parametrize(
    "value, invalid_part",
    [
        ("1@a, 65535@b,   65536@c", "65536@c"),
        ("1@a, 2@b,  0@c", "0@c"),
        ("1@a,   27000@[1::2::3] , 1@c", "1::2::3"),
        ("1@a,  2@second", "2@second"),
        ("a, b, c, fourth", "fourth"),
        ("a, b, c, fourth, fifth, sixth", "fourth"),
    ],
)
def test_problem_offset_points_at_invalid_part_of_server_list(value, invalid_part):
    assert find_syntax_problem(value, limit=100).offset == value.index(invalid_part)


@pytest.mark.parametrize("limit, is_too_long", [(8, True), (9, False), (10, False)])
def test_length_is_reported_only_if_value_exceeds_limit(limit, is_too_long):
    problem = find_syntax_problem("lic1,lic2", limit=limit)
    assert ("9 characters" in problem.message) == is_too_long


@pytest.mark.parametrize(
    "char, suggests_punycode",
    [
        ("ü", True),
        ("甲", True),
        ("€", False),
        ("\uff41", False),  # Full-width "a"
        ("\u00b5", False),  # Micro sign
        ("\u00a0", False),  # No-break space
    ],
)
def test_punycode_is_suggested_only_for_international_letters(char, suggests_punycode):
    problem = find_syntax_problem(f"lic{char}1", limit=100)
    assert ("xn--" in problem.advice) == suggests_punycode
