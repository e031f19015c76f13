"""The file of ``--etcd-login``, as shells and editors save it."""

import pytest

from palclient.errors import ConfigError
from palserver.triad.configuration import _read_login


@pytest.mark.parametrize("codec", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["", " \r\n", "\n  \n"])
def test_the_encoding_and_the_end_of_the_file_are_no_part_of_the_password(tmp_path, codec, end):
    """Blanks and colons inside it are."""
    (tmp_path / "login").write_bytes(f"pal:gr\xfcn a:b{end}".encode(codec))
    assert _read_login(tmp_path / "login") == ("pal", "gr\xfcn a:b")


@pytest.mark.parametrize(
    "content, cause",
    [
        (b"a:secret\nb:secret", "2 lines"),
        (b"a:secret\xfc", "encoding"),
        (b"secret", "name or password"),
    ],
)
def test_a_doubtful_login_is_refused_and_not_shown(tmp_path, content, cause):
    """Otherwise etcd would only say that it is wrong."""
    (tmp_path / "login").write_bytes(content)
    with pytest.raises(ConfigError, match=cause) as caught:
        _read_login(tmp_path / "login")
    assert "secret" not in str(caught.value)
