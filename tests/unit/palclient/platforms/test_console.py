"""ANSI escapes on a Windows console, and waiting for a pipe."""

import os

import pytest

from palclient.cli.output import styled
from palclient.platforms.console import wait_readable
from tests.support.systems import windows_only


@windows_only
@pytest.mark.parametrize("supports_ansi, expected", [(True, "\x1b[31mx\x1b[0m"), (False, "x")])
def test_windows_console_gets_color_only_if_ansi_mode_can_be_enabled(
    supports_ansi, expected, monkeypatch
):
    """NUL, which claims to be a terminal, stands in for the console."""
    from palclient.platforms.windows import console

    modes = []
    for name in ("NO_COLOR", "TERM"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(console, "_get_mode", lambda *_: True)
    monkeypatch.setattr(console, "_set_mode", lambda _, mode: modes.append(mode) or supports_ansi)
    with open(os.devnull, "w") as terminal:
        assert styled("x", "red", terminal) == expected

    # ENABLE_PROCESSED_OUTPUT | ENABLE_VIRTUAL_TERMINAL_PROCESSING
    assert modes == [5]


def test_pipe_is_readable_only_with_data_or_at_eof():
    reader, writer = os.pipe()
    assert not wait_readable(reader, 0.01)

    os.write(writer, b"x")
    assert wait_readable(reader, 0)

    os.read(reader, 1)
    os.close(writer)
    assert wait_readable(reader, 0)

    os.close(reader)
