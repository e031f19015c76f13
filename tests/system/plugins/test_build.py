"""The build commands of docs/howto/plugin.md also work after a package has had a release."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tools.markdown import ROOT, blocks

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif("PLUGIN_WHEELS" not in os.environ, reason="run by make test-plugins"),
]

# Stands in for palclient. It has no dependencies, so pip needs no index.
PROJECT = """
[build-system]
requires = ["hatchling"]
build-backend = "hatchling.build"

[project]
name = "sample"
version = "{version}"
optional-dependencies = {{ signing = [], tls = [] }}
"""


def test_second_build_bundles_only_new_version(tmp_path):
    shutil.copytree(ROOT / "examples", tmp_path / "examples")
    (tmp_path / "sample").mkdir()
    (tmp_path / "sample/__init__.py").touch()
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
        "PIP_NO_INDEX": "1",
        "PIP_NO_BUILD_ISOLATION": "0",  # pip inverts this value: 0 turns isolation off.
    }
    script = "".join(
        block.text
        for block in blocks(ROOT / "docs/howto/plugin.md")
        if block.kind == "sh" and "build/wheels" in block.text
    )
    for version in "1.0", "2.0":
        (tmp_path / "pyproject.toml").write_text(PROJECT.format(version=version))
        subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, check=True)

    for name in "acme_survey.zip", "acme_risk.oxt":
        with zipfile.ZipFile(tmp_path / "build" / name) as package:
            paths = [Path(member) for member in package.namelist()]
        bundled = [path.name for path in paths if path.suffix == ".dist-info"]
        assert bundled == ["sample-2.0.dist-info"]
