"""A close match of TLS or CAFILE in SERVERNAME's section takes effect."""

import pytest

from palclient import find_servername, save_servername
from tests.support.fixtures.user_settings import write_ini_file

pytestmark = pytest.mark.usefixtures("settings_environ")


@pytest.fixture
def load(tmp_path):
    """Return a function that writes lines below the site's SERVERNAME, and loads the file."""

    def load(lines, encoding="utf-8"):
        content = f"[License]\r\nSERVERNAME=1@site\r\n{lines}"
        write_ini_file(tmp_path / "site", content.encode(encoding))
        return find_servername()

    return load


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    "lines",
    [
        "UseTLS=yes",
        "TLS: yes",
        "TLS yes",
        "use ssl = 'True' ; always",
        "sslmode=require",
        "export PALCLIENT_TLS=1",
        "\xa0TLS\xa0= yes",
        "\uff34\uff2c\uff33\uff1dyes",
        "UseSSL=0\nUseTLS=1",
    ],
)
def test_alias_turns_tls_on(load, lines, encoding):
    config = load(lines, encoding)
    assert config.tls.argument is True
    assert config.list_warnings() == []


@pytest.mark.parametrize(
    "lines",
    [
        "CA_FILE=my ca.pem",
        "CAFILE: my ca.pem",
        "CAFILE my ca.pem",
        "$env:PALCLIENT_CAFILE='my ca.pem'",
        "TLS=yes\nCACert=my ca.pem",
        "UseTLS=yes\nCA_FILE=my ca.pem",
        "CAFILE=my ca.pem\nCA_FILE=other.pem\nUseTLS=no",
    ],
)
def test_ca_file_is_relative_to_ini_file(load, tmp_path, lines):
    config = load(lines)
    assert config.tls.argument == str(tmp_path / "site/palclient/my ca.pem")
    assert config.list_warnings() == []


@pytest.mark.parametrize(
    "lines",
    [
        "UseSSL=0",
        "UseSSL=1\nCACert=a.pem\nTLS=no",
        "UseSSL=0\nCACert=a.pem",
        "CACert=a.pem\nCAFILE=",
        "CACert=",
        "Secure=1",
        "UseSSL=maybe",
        "[Mail]\nUseSSL=1",
        ";UseTLS=yes\n#UseTLS=yes\n'UseTLS=yes\n--TLS=yes\nrem TLS=yes",
        "CAFILE is on the share",
    ],
)
def test_tls_stays_off(load, lines):
    assert not load(lines).tls.wanted


def test_environment_overrides_alias(load, settings_environ):
    settings_environ["PALCLIENT_TLS"] = "no"
    assert not load("UseTLS=yes").tls.wanted


def test_saved_server_inherits_alias(load):
    load("UseTLS=yes")
    save_servername("1@other")
    assert find_servername().tls.wanted


@pytest.mark.parametrize("site_lines, is_wanted", [("", True), ("TLS=no", False)])
def test_alias_next_to_empty_servername_yields_to_exact_key(load, tmp_path, site_lines, is_wanted):
    write_ini_file(tmp_path / "application", b"[L]\nSERVERNAME=\nUseSSL=1", "palclient.ini")
    assert load(site_lines).tls.wanted is is_wanted
