"""is_zero_filled: recognizing an INI file whose content was lost in a power failure."""

import pytest

from palclient.formats.ini_corruption import is_zero_filled

for_each_encoding = pytest.mark.parametrize(
    "bom, codec", [("", "latin-1"), ("\ufeff", "utf-16-le"), ("\ufeff", "utf-16-be")]
)


@for_each_encoding
@pytest.mark.parametrize("text", ["", "[Lic", "[License]\n; a=b\n", "[License]\nSERVERNAME=270"])
def test_nul_padded_file_without_complete_setting_is_zero_filled(text, bom, codec):
    assert is_zero_filled(f"{bom}{text}\0".encode(codec))


@for_each_encoding
@pytest.mark.parametrize("text", ["TLS=yes\r", "[License]\nTLS=yes\n", "TLS=yes\nSERVERNAME=270"])
def test_nul_padded_file_with_complete_setting_is_not_zero_filled(text, bom, codec):
    assert not is_zero_filled(f"{bom}{text}\0".encode(codec))


@for_each_encoding
@pytest.mark.parametrize("text", ["", "[License]\n"])
def test_file_without_nul_bytes_is_not_zero_filled(text, bom, codec):
    assert not is_zero_filled(f"{bom}{text}".encode(codec))


@pytest.mark.parametrize("nul_count", [3, 5, 511])
def test_nul_padded_utf_16_file_of_odd_size_is_zero_filled(nul_count):
    assert is_zero_filled("[License]".encode("utf-16") + bytes(nul_count))


@pytest.mark.parametrize("codec", ["utf-16-le", "utf-32-le"])
def test_intact_file_in_unsupported_encoding_is_not_zero_filled(codec):
    """ASCII text in UTF-16 or UTF-32 without a BOM also ends with a NUL byte."""
    assert not is_zero_filled("[License]".encode(codec))
