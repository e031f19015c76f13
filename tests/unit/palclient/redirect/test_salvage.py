"""Recovering the text of a binary file."""

import pytest

from palclient.redirect.salvage import salvage_ini
from tests.support.redirect_api import write_ini


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le"])
def test_text_is_recovered_without_bom_or_nul_bytes(tmp_path, encoding):
    path = write_ini(tmp_path, text="\ufeff[A]\nk=1".encode(encoding))
    assert salvage_ini(str(path)).text.strip() == "[A]\nk=1"


def test_control_characters_other_than_tab_become_line_endings(tmp_path):
    path = write_ini(tmp_path, text=b"a\x01b\x1fc\td e\xff")
    assert salvage_ini(str(path)).text == "a\nb\nc\td e\xff"
