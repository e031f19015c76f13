"""Configuration values keep the module paths that pickles refer to."""

from typing import get_type_hints

import pytest

from palclient import Config, ServerName
from tests.compat.releases import TODAY, home, released

RELEASE_0_8_0 = "55a01205"


@pytest.mark.real
def test_values_unpickle_in_both_directions(tmp_path):
    (tmp_path / "client.ini").write_text(
        "[License]\nSERVERNAME=1@a\nTLS=yes\nSSL=no\nPROXY=system\nLICENSE_ACCESS_KEY=key\n"
    )
    pickles = []
    for source in (TODAY, released(RELEASE_0_8_0), TODAY):
        pickles = source.run("pickled_config", *pickles, cwd=tmp_path, **home(tmp_path)).split()
        assert len(pickles) == 1


def test_field_types_resolve_in_package():
    assert get_type_hints(Config)["servername"] is ServerName
