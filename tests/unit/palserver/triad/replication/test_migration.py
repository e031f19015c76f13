"""Moving seats between a standalone server's database and a triad's local copy."""

import pytest

from palclient import ConfigError
from palserver.triad.replication.local_copy import LOCAL_COPY_FILE
from palserver.triad.replication.migration import open_local_copy


def test_unopenable_local_copy_raises_config_error_with_advice(tmp_path):
    (tmp_path / LOCAL_COPY_FILE).mkdir()
    with pytest.raises(ConfigError, match=f"Cannot use .*{LOCAL_COPY_FILE}") as exc_info:
        open_local_copy(tmp_path)
    assert "path is a writable file" in exc_info.value.advice
