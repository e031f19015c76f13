"""The license text that is sent to clients."""

from datetime import date

import pytest

from palclient import read_license_file
from palclient.licenses.file.signing import new_key
from palserver.config.files.client_license import format_client_license

PUBLISHER_KEY = new_key()


def format_text(text):
    return format_client_license(read_license_file(text.encode()), date(2030, 3, 1))


def test_quotes_and_lowercase_signature_are_preserved():
    text = (
        'SERVER lic1 "0200DEADBEE1 0200DEADBEE2" 27000\nVENDOR acme\n'
        'FEATURE F acme 1.0 permanent 2 NOTICE="Example Ltd" sign=0123ABCD\n'
    )
    assert format_text(text) == text


def test_superseded_line_is_omitted_and_continued_line_is_joined():
    old = "INCREMENT F acme 1.0 permanent 2 ISSUED=1-jan-2028 SIGN=0123ABCD\n"
    new = "INCREMENT F acme 2.0 permanent 2 ISSUED=1-jan-2029 SUPERSEDE SIGN=0123ABCE\n"
    assert format_text(old + new.replace(" ", " \\\n", 1)) == new


@pytest.mark.parametrize(
    "original, later, expected",
    [
        ("A", "A B", "A B"),
        ("A", "B C", "A"),
        ("A:1.0:2", "A B", "A"),
        ("A", "A:1.0:2 B", "A B"),
    ],
)
def test_larger_package_comes_first_only_if_it_retains_original_seats(
    config_dir, original, later, expected
):
    """Servers only relay for a peer whose text is identical, so the order is fixed."""
    for name, components in ("a.lic", original), ("b.lic", later):
        config_dir.write_license(
            f'PACKAGE S acme 1.0 COMPONENTS="{components}"',
            f"INCREMENT S acme 1.0 permanent 1 SN={name}",
            name=name,
            key=PUBLISHER_KEY,
        )
    text = format_client_license(config_dir.load().license, date(2030, 3, 1))
    first, _ = read_license_file(text.encode()).packages
    assert [component.name for component in first.components] == expected.split()
