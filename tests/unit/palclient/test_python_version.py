"""Importing a bundled palclient in a host whose Python is too old."""

import ast
import runpy
import sys
from pathlib import Path

import pytest

import palclient


def test_import_on_old_python_names_required_version(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, 10, 13))
        with pytest.raises(ImportError, match=r"Python 3\.11 or later, but this is Python 3\.10"):
            runpy.run_path(palclient.__file__)


def test_version_check_is_not_preempted_by_syntax_error() -> None:
    tree = ast.parse(Path(palclient.__file__).read_text("ascii"), feature_version=(3, 7))
    for node in ast.walk(tree):
        # Python 2.7 has no f-strings, unpacking in lists, or annotations.
        assert not isinstance(node, ast.JoinedStr | ast.Starred)
        assert getattr(node, "annotation", None) is None
        assert getattr(node, "returns", None) is None
