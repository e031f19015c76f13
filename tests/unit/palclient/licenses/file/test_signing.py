"""What a license signature covers, and the format of its SIGN value."""

from __future__ import annotations

from pathlib import Path

import pytest

from palclient.errors import ConfigError
from palclient.licenses.file.signing import (
    build_signed_payload,
    format_sign_value,
    new_key,
    parse_sign_value,
    read_key,
    write_key,
)
from tests.support.license_parsing import (
    HEADER,
    SIGN,
    parse_license,
)


def test_signed_payload_has_documented_format() -> None:
    """Issued signatures depend on this format. See SIGN in docs/reference/license-file.md."""
    license_file = parse_license(
        f'{HEADER}FEATURE A palisade 8.0 31-dec-2030 5 NOTICE="Zürich" sort=1 {SIGN} TS_OK\n'
    )
    assert (
        build_signed_payload(license_file, license_file.features[0]) == b'["palclient license'
        b' 1",["0a0027000001","0a0027000002","0a0027000003"],"FEATURE",'
        b'["A","palisade","8.0",null,"2030-12-31",5],'
        b'[["NOTICE","Z\\u00fcrich"],["TS_OK",""]]]'
    )


@pytest.mark.parametrize(
    "old, new",
    [
        ("lic1", "other"),
        (" 27000", " 28000"),
        ("SERVER lic1 0A0027000001", "server lic1   0a0027000001"),
        (" PRIMARY_IS_MASTER", ""),
        ("VENDOR", "DAEMON"),
        ("sort=1", "sort=2"),
    ],
)
def test_administrator_edits_do_not_change_signed_payload(old: str, new: str) -> None:
    """Administrators may change host names, ports and the like without breaking the signature."""
    text = f"{HEADER}FEATURE A palisade 8.0 31-dec-2030 5 sort=1 {SIGN}\n"
    original = parse_license(text)
    edited = parse_license(text.replace(old, new))
    # Make sure that the edit took effect, unless it only changes the spelling.
    assert original != edited or old.startswith(("SERVER", "VENDOR"))
    assert build_signed_payload(original, original.features[0]) == build_signed_payload(
        edited, edited.features[0]
    )


@pytest.mark.parametrize(
    "old, new",
    [
        ("0A0027000002", "0A0027000009"),
        ("FEATURE", "INCREMENT"),
        ("8.0", "8.1"),
        ("2030", "2031"),
        (" 5 ", " 6 "),
        ("=x", "=y"),
        (" A ", " B "),
        ("TS_OK", ""),
    ],
)
def test_editing_license_terms_changes_signed_payload(old: str, new: str) -> None:
    text = f"{HEADER}FEATURE A palisade 8.0 31-dec-2030 5 NOTICE=x TS_OK {SIGN}\n"
    original = parse_license(text)
    edited = parse_license(text.replace(old, new))
    assert build_signed_payload(original, original.features[0]) != build_signed_payload(
        edited, edited.features[0]
    )


def test_damaged_signature_is_distinguished_from_foreign_format() -> None:
    """A damaged value parses as an empty key and signature; another vendor's format gives None."""
    sign = format_sign_value(b"k" * 32, b"s" * 64)
    assert parse_sign_value(sign) == (b"k" * 32, b"s" * 64)
    assert (
        parse_sign_value(sign[:-1])
        == parse_sign_value(sign.upper())
        == parse_sign_value(sign + "0")
        == (b"", b"")
    )
    assert parse_sign_value("0123456789AB") is parse_sign_value("") is None


@pytest.mark.parametrize(
    "content", [b"", b"x", b"-----BEGIN PRIVATE KEY-----\nMC4\n-----END PRIVATE KEY-----\n"]
)
def test_key_file_errors_raise_config_error_with_file_name(
    content: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("bad.pem").write_bytes(content)
    with pytest.raises(ConfigError, match=r"bad\.pem: not a private key"):
        read_key("bad.pem")
    with pytest.raises(ConfigError, match=r"nope\.pem: the key cannot be read"):
        read_key("nope.pem")
    # An existing file is never overwritten.
    with pytest.raises(ConfigError, match=r"bad\.pem: the key cannot be written"):
        write_key("bad.pem", new_key())


def test_non_ed25519_key_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    monkeypatch.chdir(tmp_path)
    Path("x.pem").write_bytes(
        X25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    with pytest.raises(ConfigError, match="not an Ed25519 key"):
        read_key("x.pem")
