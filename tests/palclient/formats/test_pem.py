"""Keys and CA files, as Windows and editors save them."""

import socket
import ssl

import pytest
import trustme

from palclient import cli
from palclient.errors import ConfigError
from palclient.formats.license.signing import new_key, read_key, write_key
from palclient.formats.pem import SIZE_LIMIT_BYTES, load_ca_file

FORMS = {
    "plain": str.encode,
    "PowerShell": lambda pem: pem.replace("\n", "\r\n").encode("utf-16"),
    "no BOM": lambda pem: pem.encode("utf-16-be"),
    "UTF-32": lambda pem: pem.encode("utf-32"),
    "Notepad": lambda pem: pem.strip().encode("utf-8-sig"),
    "mail": lambda pem: ("Grüße\n" + pem).replace("\n", " \n\n  ").encode("cp1252"),
}


def trusted(tmp_path, content):
    """Return the certificates that a context with this CA file trusts."""
    (tmp_path / "ca").write_bytes(content)
    context = load_ca_file(str(tmp_path / "ca"), ssl.create_default_context)
    return set(context.get_ca_certs(binary_form=True))


@pytest.mark.parametrize("save", [*FORMS.values(), ssl.PEM_cert_to_DER_cert], ids=[*FORMS, "DER"])
def test_just_the_certificates_of_joined_files_are_trusted(tmp_path, save):
    """None of the system is added."""
    pems = [trustme.CA().cert_pem.bytes().decode() for _ in range(2)]
    assert trusted(tmp_path, b"".join(map(save, pems))) == set(map(ssl.PEM_cert_to_DER_cert, pems))


@pytest.mark.parametrize(
    "content, cause",
    [
        (b"", "no certificate"),
        (b"-----BEGIN PKCS7-----\n", "PKCS #7"),
        (b"\x30\x82\x09\x00\x02\x01\x03", "PKCS #12"),
        (b"-----BEGIN CERTIFICATE-----\nMII", "damaged"),
        (b"one\r\n" + "two\r\n".encode("utf-16-le"), "line 2: .*UTF-16"),
        pytest.param(b" " * (SIZE_LIMIT_BYTES + 1), "larger than 4 MiB", id="large"),
    ],
)
def test_the_form_of_an_unusable_ca_file_is_named(tmp_path, content, cause):
    """An empty file must not stand for the certificates of the system."""
    with pytest.raises(ConfigError, match=cause):
        trusted(tmp_path, content)


@pytest.mark.parametrize("form", FORMS)
def test_a_key_that_was_saved_again_is_the_same_key(tmp_path, form):
    """People pass it through editors, shells and mail."""
    key, path = new_key(), tmp_path / "key"
    write_key(str(path), key)
    path.write_bytes(FORMS[form](path.read_text()))
    assert read_key(str(path)).public == key.public


def test_status_does_not_blame_the_servers_for_the_ca_file(tmp_path, monkeypatch, capsys):
    """They may all be running."""
    (tmp_path / "ca").write_text("-----BEGIN PKCS7-----")
    monkeypatch.setenv("PALCLIENT_CAFILE", str(tmp_path / "ca"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        cli.main(["status", "--timeout", "20", "--servers", f"{server.getsockname()[1]}@127.0.0.1"])
    said = capsys.readouterr().out
    assert "PKCS #7" in said
    assert "No server serves" not in said
