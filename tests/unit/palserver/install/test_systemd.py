"""Rendering the systemd unit file."""

from pathlib import Path

import pytest

from palclient import ConfigError
from palserver.install import systemd
from tests.support.systems import needs_posix


@needs_posix("an interpreter path that systemd accepts")
def test_argument_with_line_break_is_rejected():
    """It would inject another setting into the unit file."""
    with pytest.raises(ConfigError, match=r"(?s)'a\\nUser=root' contains a line break.*Rename"):
        systemd.render_unit(["--license", "a\nUser=root"], Path("state"), "palserver")
