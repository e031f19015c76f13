"""Escape sequences on a console of Windows, and waiting for a pipe."""

import os

import pytest

from palclient.cli.output import styled
from palclient.platforms.console import wait_readable
from tests.support.systems import windows_only


@windows_only
@pytest.mark.parametrize("is_able, text", [(True, "\x1b[31mx\x1b[0m"), (False, "x")])
def test_a_console_is_switched_to_escapes_or_gets_none(is_able, text, monkeypatch):
    """NUL, which claims to be a terminal, stands in for the console."""
    from palclient.platforms.windows import console

    modes = []
    for name in ("NO_COLOR", "TERM"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(console, "_get_mode", lambda *_: True)
    monkeypatch.setattr(console, "_set_mode", lambda _, mode: modes.append(mode) or is_able)
    with open(os.devnull, "w") as terminal:
        assert styled("x", "red", terminal) == text
    assert modes == [5]


def test_a_pipe_is_readable_with_data_and_at_its_end():
    """Otherwise the wait ends at its limit."""
    reader, writer = os.pipe()
    assert not wait_readable(reader, 0.01)
    os.write(writer, b"x")
    assert wait_readable(reader, 0)
    os.read(reader, 1)
    os.close(writer)
    assert wait_readable(reader, 0)
    os.close(reader)
