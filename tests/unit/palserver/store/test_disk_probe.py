"""The periodic test of the state directory's disk."""

import errno
import os
from unittest.mock import patch

import pytest

from palserver.store import disk_probe


def test_probe_of_healthy_disk_leaves_no_alert_and_no_file(tmp_path):
    assert disk_probe.probe_disk(tmp_path) == []
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "code, state",
    [(errno.ENOSPC, "is full"), (errno.EDQUOT, "is full"), (errno.EROFS, "rejects writes")],
)
def test_disk_fault_causes_alert(tmp_path, code, state):
    with patch.object(disk_probe, "_test_write", side_effect=OSError(code, os.strerror(code))):
        (alert,) = disk_probe.probe_disk(tmp_path)
    assert f"disk {state}" in alert.text


def test_shortage_of_descriptors_is_no_disk_fault(tmp_path):
    with patch.object(disk_probe, "_test_write", side_effect=OSError(errno.EMFILE, "")):
        assert disk_probe.probe_disk(tmp_path) == []
