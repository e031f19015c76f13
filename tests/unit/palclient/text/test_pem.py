"""Keys and CA files, as Windows and editors save them."""

import socket
import ssl

import pytest
import trustme
from cryptography.hazmat.primitives import serialization as ser

from palclient import cli
from palclient.errors import ConfigError
from palclient.licenses.file.signing import new_key, read_key, write_key
from palclient.text.pem import SIZE_LIMIT_BYTES, load_ca_file
from palserver.config.files.tls import load_certificate

FORMS = {
    "plain": str.encode,
    "PowerShell": lambda pem: pem.replace("\n", "\r\n").encode("utf-16"),
    "no BOM": lambda pem: pem.encode("utf-16-be"),
    "UTF-32": lambda pem: pem.encode("utf-32"),
    "Notepad": lambda pem: pem.strip().encode("utf-8-sig"),
    "one line": lambda pem: pem.replace("\n", " ").encode(),
    "JSON": lambda pem: pem.replace("\n", "\\n").encode(),
    "reply": lambda pem: "".join(f"> {row}\n" for row in pem.splitlines()).encode(),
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


def test_the_form_of_an_unusable_key_is_named(tmp_path):
    """The public key is what ``license keygen`` prints."""
    key, pem = new_key(), ser.Encoding.PEM
    locked = ser.BestAvailableEncryption(b"x")
    forms = {
        "has a password": key.private.private_bytes(pem, ser.PrivateFormat.PKCS8, locked),
        "SSH key": key.private.private_bytes(pem, ser.PrivateFormat.OpenSSH, ser.NoEncryption()),
        "a public key": key.public.hex().encode("utf-16"),
        "a certificate": trustme.CA().cert_pem.bytes(),
        "cut off": trustme.CA().private_key_pem.bytes()[:99],
    }
    for cause, content in forms.items():
        (tmp_path / "key").write_bytes(content)
        with pytest.raises(ConfigError, match=cause):
            read_key(str(tmp_path / "key"))


@pytest.mark.parametrize("form", FORMS)
def test_a_server_loads_its_whole_chain_and_its_key_in_any_form(tmp_path, form):
    """From one file or from two."""
    issued = trustme.CA().create_child_ca().issue_cert("lic1")
    blobs = (*issued.cert_chain_pems, issued.private_key_pem)
    *certificates, key = (FORMS[form](blob.bytes().decode()) for blob in blobs)
    (tmp_path / "chain").write_bytes(b"".join(certificates))
    (tmp_path / "key").write_bytes(key)
    (tmp_path / "both").write_bytes(b"".join([*certificates, key]))
    for paths in ((tmp_path / "chain", tmp_path / "key"), (tmp_path / "both", None)):
        chain = load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), *paths)
        loaded = [each.public_bytes(ser.Encoding.PEM) for each in chain]
        assert loaded == [blob.bytes() for blob in issued.cert_chain_pems]


def test_a_server_names_what_is_wrong_with_its_certificate_or_key(tmp_path):
    """A chain that is cut off would fail only at the clients."""
    issued = trustme.CA().issue_cert("lic1")
    chain, key = issued.cert_chain_pems[0].bytes(), issued.private_key_pem.bytes()
    for cause, contents in {
        "PKCS #12": (b"\x30\x82\x09\x00\x02\x01\x03", key),
        "damaged": (chain + chain[:99], key),
        "larger than 4 MiB": (chain, bytes(SIZE_LIMIT_BYTES + 1)),
        "match the first certificate": (chain, trustme.CA().private_key_pem.bytes()),
    }.items():
        paths = tmp_path / "chain", tmp_path / "key"
        for path, content in zip(paths, contents, strict=True):
            path.write_bytes(content)
        with pytest.raises(ConfigError, match=cause):
            load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), *paths)


def test_status_does_not_blame_the_servers_for_the_ca_file(tmp_path, monkeypatch, capsys):
    """They may all be running."""
    (tmp_path / "ca").write_text("-----BEGIN PKCS7-----")
    monkeypatch.setenv("PALCLIENT_CAFILE", str(tmp_path / "ca"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        cli.main(["status", "--timeout", "20", "--servers", f"{server.getsockname()[1]}@127.0.0.1"])
    said = capsys.readouterr().out
    assert "PKCS #7" in said
    assert "No server is serving" not in said
