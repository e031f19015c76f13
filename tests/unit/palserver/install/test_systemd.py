"""The text of the service's file for systemd."""

from pathlib import Path

import pytest

from palclient import ConfigError
from palserver.install import systemd
from tests.support.systems import needs_posix


@needs_posix("an interpreter path that systemd accepts")
def test_a_line_break_in_a_flag_is_refused_with_its_cause():
    """It would begin another setting of the unit."""
    with pytest.raises(ConfigError, match=r"(?s)'a\\nUser=root' contains a line break.*Rename"):
        systemd.render_unit(["--license", "a\nUser=root"], Path("state"), "palserver")
