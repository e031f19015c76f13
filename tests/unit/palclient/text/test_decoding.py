"""Every reader gets the same text from a file, whichever Unicode encoding it was saved in."""

import pytest

from palclient import LicenseFileError, read_license_file
from palclient.text.decoding import decode_license_text, decode_text

CODECS = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("bom", ["", "\ufeff"])
@pytest.mark.parametrize("text", ["Zoë\r\n日本\r\n", "no line break", "A上海\n"])
def test_unicode_is_decoded_with_or_without_bom(text, bom, codec):
    raw = (bom + text).encode(codec)
    assert decode_text(raw, "file") == text
    assert decode_license_text(raw, "file") == (text, True)


def test_license_that_is_not_utf8_is_latin1():
    assert decode_license_text(b"Zo\xeb\n", "file") == ("Zoë\n", False)


@pytest.mark.parametrize("names", [".\0", ".\0./a.ini\0", ".\0./ab.ini\0"])
def test_nul_separated_names_are_not_taken_for_utf16(names):
    assert decode_text(names.encode(), "file", allow_nul=True) == names


@pytest.mark.parametrize("content", [bytes(4096), b"\0\0\1\0\1\0 an icon\0"])
def test_binary_license_is_not_taken_for_utf32(content):
    with pytest.raises(LicenseFileError, match="damaged or is not text"):
        read_license_file(content)
