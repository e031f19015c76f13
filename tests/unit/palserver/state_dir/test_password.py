"""Changing, checking and storing the console password."""

from hashlib import scrypt

import pytest

from palclient import ConfigError
from palserver.state_dir.password import (
    FORMAT_VERSION,
    PASSWORD_FILE,
    PasswordHash,
    read_password,
    read_password_or_default,
    write_password,
)
from tests.support.fips import refuse_scrypt


def test_serial_increases_even_if_clock_is_set_back():
    """In a triad the highest serial wins, so a lower one would undo the second change."""
    first = PasswordHash().with_new_password(None, now_s=2000.0)
    second = first.with_new_password(None, now_s=1000.0)
    assert second.serial > first.serial


def test_later_change_on_another_server_has_higher_serial():
    earlier = PasswordHash(serial=5).with_new_password(None, now_s=2000.0)
    later = PasswordHash().with_new_password(None, now_s=2000.1)
    assert later.serial > earlier.serial


@pytest.mark.parametrize(
    "text, is_match", [("café", True), ("cafe\u0301 ", True), ("cafe", False), ("", False)]
)
def test_stored_hash_matches_only_normalized_password(text, is_match):
    cost = {"n": 2, "r": 1, "p": 1}
    digest = scrypt("café".encode(), salt=b"\x01", dklen=32, **cost)
    assert PasswordHash(salt="01", hash=digest.hex(), **cost).matches(text) is is_match


def test_new_password_is_salted_and_matches_until_cleared(monkeypatch):
    # The real cost is a quarter of a second per hash.
    monkeypatch.setattr(
        "hashlib.scrypt", lambda text, **options: scrypt(text, **options | {"n": 2})
    )
    password = PasswordHash().with_new_password("secret", now_s=0)
    assert password.matches("secret")
    assert password.with_new_password("secret", now_s=0).hash != password.hash
    assert not password.with_new_password(None, now_s=0).matches("")


@pytest.mark.parametrize(
    "fields", [{"version": FORMAT_VERSION + 1}, {"salt": "?"}, {"hash": "?"}, {"serial": None}]
)
def test_invalid_file_is_reported_but_can_be_replaced(tmp_path, fields):
    write_password(tmp_path, PasswordHash(**fields))
    with pytest.raises(ConfigError, match=PASSWORD_FILE):
        read_password(tmp_path)
    assert read_password_or_default(tmp_path) == PasswordHash()


def test_failed_write_raises_config_error(tmp_path):
    with pytest.raises(ConfigError, match=PASSWORD_FILE):
        write_password(tmp_path / "missing", PasswordHash())


def test_refused_scrypt_is_blamed_on_fips_mode(monkeypatch):
    refuse_scrypt(monkeypatch)
    with pytest.raises(ConfigError, match=r"(?s)scrypt.*unsupported.*FIPS mode.*bundle"):
        PasswordHash().with_new_password("long enough", now_s=1.0)


def test_invalid_scrypt_cost_is_not_blamed_on_fips_mode():
    with pytest.raises(ConfigError, match="power of 2") as raised:
        PasswordHash(n=3, hash="00").matches("long enough")
    assert "FIPS" not in str(raised.value)
