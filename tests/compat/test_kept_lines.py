"""The lines that a release's automatic renewal has kept are still served after an upgrade.

``programs/store_kept_lines.py`` wrote the fixtures.
"""

import shutil

import pytest

from tests.support.releases import KEPT_LINES_FIXTURES, STORED_FIXTURES_DIR
from tests.support.simulated.server import SimulatedServer


@pytest.mark.parametrize("release", KEPT_LINES_FIXTURES)
def test_stored_line_adds_to_larger_line_on_disk(release, tmp_path):
    with SimulatedServer(tmp_path) as server:
        shutil.copytree(STORED_FIXTURES_DIR / release / "kept", tmp_path, dirs_exist_ok=True)
        server.start()
        assert server.checkout("all", count=13) == 201
        assert server.checkout("more") == "seats-taken"
        server.run(server.admin.refresh_warnings())
        (warning,) = server.warnings("files")
        assert "would lose F 1.0 (3 seats)" in warning
