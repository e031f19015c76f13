"""Reading the ``--etcd-login`` file, as various shells and editors save it."""

import pytest

from palclient.errors import ConfigError
from palserver.triad.configuration import _read_login


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("trailing", ["", " \r\n", "\n  \n"])
def test_login_file_ignores_bom_and_trailing_whitespace(tmp_path, encoding, trailing):
    """Spaces and colons inside the password are preserved."""
    (tmp_path / "login").write_bytes(f"pal:gr\xfcn a:b{trailing}".encode(encoding))
    assert _read_login(tmp_path / "login") == ("pal", "gr\xfcn a:b")


@pytest.mark.parametrize(
    "content, cause",
    [
        (b"a:secret\nb:secret", "2 lines"),
        (b"a:secret\xfc", "encoding"),
        (b"secret", "name or password"),
    ],
)
def test_malformed_login_file_is_rejected_without_leaking_password(tmp_path, content, cause):
    """Otherwise etcd would only report that authentication failed."""
    (tmp_path / "login").write_bytes(content)
    with pytest.raises(ConfigError, match=cause) as exc_info:
        _read_login(tmp_path / "login")
    assert "secret" not in str(exc_info.value)
