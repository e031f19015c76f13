"""Keys and CA files, as Windows and editors save them."""

import socket
import ssl

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs7

from palclient import cli
from palclient.errors import ConfigError
from palclient.licenses.file.signing import new_key, read_key, write_key
from palclient.text.pem import SIZE_LIMIT_BYTES, load_ca_file
from palserver.config.files.tls import load_certificate

PEM_ENCODERS = {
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


def load_trusted_certs(tmp_path, content):
    """Return the certificates that a context with this CA file trusts."""
    (tmp_path / "ca").write_bytes(content)
    context = load_ca_file(str(tmp_path / "ca"), ssl.create_default_context)
    return set(context.get_ca_certs(binary_form=True))


@pytest.mark.parametrize(
    "encode", [*PEM_ENCODERS.values(), ssl.PEM_cert_to_DER_cert], ids=[*PEM_ENCODERS, "DER"]
)
def test_concatenated_ca_file_trusts_exactly_its_certificates(tmp_path, encode):
    """Both certificates of the file are trusted in any encoding, and the system's are not."""
    pems = [trustme.CA().cert_pem.bytes().decode() for _ in range(2)]
    assert load_trusted_certs(tmp_path, b"".join(map(encode, pems))) == set(
        map(ssl.PEM_cert_to_DER_cert, pems)
    )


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
def test_unusable_ca_file_raises_error_naming_cause(tmp_path, content, cause):
    """In particular, an empty file must not fall back to the system's certificates."""
    with pytest.raises(ConfigError, match=cause):
        load_trusted_certs(tmp_path, content)


@pytest.mark.parametrize("encode", PEM_ENCODERS.values(), ids=PEM_ENCODERS)
@pytest.mark.parametrize("has_length", [True, False])
def test_p7b_that_is_labeled_as_certificate_is_named(tmp_path, encode, has_length):
    certificate = x509.load_pem_x509_certificate(trustme.CA().cert_pem.bytes())
    der = pkcs7.serialize_certificates([certificate], serialization.Encoding.DER)
    if not has_length:  # BER, as streaming encoders write it
        der = b"\x30\x80" + der[4:] + b"\0\0"
    with pytest.raises(ConfigError, match="PKCS #7"):
        load_trusted_certs(tmp_path, encode(ssl.DER_cert_to_PEM_cert(der)))


@pytest.mark.parametrize("file_format", PEM_ENCODERS)
def test_key_survives_reformatting_by_editors_shells_and_email(tmp_path, file_format):
    key = new_key()
    path = tmp_path / "key"
    write_key(str(path), key)
    path.write_bytes(PEM_ENCODERS[file_format](path.read_text()))
    assert read_key(str(path)).public == key.public


def test_unusable_private_key_file_raises_error_naming_cause(tmp_path):
    key = new_key()
    pem = serialization.Encoding.PEM
    encryption = serialization.BestAvailableEncryption(b"x")
    content_by_cause = {
        "has a password": key.private.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, encryption
        ),
        "SSH key": key.private.private_bytes(
            pem, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
        ),
        # As printed by ``license keygen``.
        "a public key": key.public.hex().encode("utf-16"),
        "a certificate": trustme.CA().cert_pem.bytes(),
        "cut off": trustme.CA().private_key_pem.bytes()[:99],
    }
    for cause, content in content_by_cause.items():
        (tmp_path / "key").write_bytes(content)
        with pytest.raises(ConfigError, match=cause):
            read_key(str(tmp_path / "key"))


@pytest.mark.parametrize("file_format", PEM_ENCODERS)
def test_server_loads_chain_and_key_from_one_or_two_reformatted_files(tmp_path, file_format):
    server_cert = trustme.CA().create_child_ca().issue_cert("lic1")
    blobs = (*server_cert.cert_chain_pems, server_cert.private_key_pem)
    *certificates, key = (PEM_ENCODERS[file_format](blob.bytes().decode()) for blob in blobs)
    (tmp_path / "chain").write_bytes(b"".join(certificates))
    (tmp_path / "key").write_bytes(key)
    (tmp_path / "both").write_bytes(b"".join([*certificates, key]))
    for paths in ((tmp_path / "chain", tmp_path / "key"), (tmp_path / "both", None)):
        chain = load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), *paths)
        loaded = [certificate.public_bytes(serialization.Encoding.PEM) for certificate in chain]
        assert loaded == [blob.bytes() for blob in server_cert.cert_chain_pems]


def test_invalid_server_certificate_or_key_raises_error_naming_cause(tmp_path):
    """Otherwise a truncated chain would fail only on the clients."""
    server_cert = trustme.CA().issue_cert("lic1")
    chain = server_cert.cert_chain_pems[0].bytes()
    key = server_cert.private_key_pem.bytes()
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


def test_status_reports_unusable_ca_file_instead_of_server_outage(tmp_path, monkeypatch, capsys):
    (tmp_path / "ca").write_text("-----BEGIN PKCS7-----")
    monkeypatch.setenv("PALCLIENT_CAFILE", str(tmp_path / "ca"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        cli.main(["status", "--timeout", "20", "--servers", f"{server.getsockname()[1]}@127.0.0.1"])
    output = capsys.readouterr().out

    assert "PKCS #7" in output
    assert "No server is serving" not in output
