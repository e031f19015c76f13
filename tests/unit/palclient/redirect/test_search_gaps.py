"""Warnings about linked directories that a search did not enter."""

import os
from unittest.mock import Mock

import pytest

from palclient.redirect.file_batches import BatchLimits
from palclient.redirect.search_gaps import describe_outside_links


def test_only_links_to_directories_outside_search_get_warning(tmp_path, monkeypatch):
    """Plain directories stand in for links, because only their real paths are compared."""
    for name in ("pcs/inside", "share"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "pcs")
    links = [str(tmp_path / name) for name in ("missing", "pcs/inside", "share")]

    # An empty path is the working directory, as for the pattern **/*.ini.
    (warning,) = describe_outside_links(links, trees=[""], limits=BatchLimits())

    assert warning.startswith(str(tmp_path / "share"))


def test_link_without_real_path_gets_no_warning(tmp_path):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os.path, "realpath", Mock(side_effect=OSError))
        warnings = list(describe_outside_links([str(tmp_path)], trees=[], limits=BatchLimits()))
    assert warnings == []
