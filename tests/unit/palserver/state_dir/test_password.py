"""Changing the console password repeatedly."""

from palserver.state_dir.password import PasswordHash


def test_serial_increases_even_if_clock_is_set_back():
    """In a triad the highest serial wins, so a lower one would undo the second change."""
    first = PasswordHash().with_new_password(None, now_s=2000.0)
    second = first.with_new_password(None, now_s=1000.0)
    assert second.serial > first.serial
