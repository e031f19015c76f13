"""Helpers for loading the fixtures that earlier releases wrote to ``stored/``."""

import json
import re
import shlex
import sys
import time
from pathlib import Path

from tests.compat.internals import patch_function


def read_metadata(path):
    """Return a fixture's JSON metadata, and a clock offset to one minute after it was written."""
    metadata = json.loads(path.read_text())
    return metadata, metadata["wall_s"] + 60 - time.time()


def load_etcd_fixture(triad, path):
    """Load a release's etcd keys and values, replacing its server addresses with the triad's."""
    text = path.read_text()
    old_addresses = json.loads(json.loads(text)["table/meta"])["servers"]
    new_addresses = dict(zip(old_addresses, triad.servername.split(","), strict=True))
    return json.loads(re.sub(r"\d+@[\d.]+", lambda match: new_addresses[match[0]], text))


def describe_lock(state_dir):
    """Return ``BOOT:DEVICE:INODE``, by which ``election.txt`` identifies its directory's lock."""
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    lock = (state_dir / "lock").stat()
    return f"{boot_id}:{lock.st_dev}:{lock.st_ino}"


def unit_command(unit, directive):
    """Return the argument list of a systemd unit's directive, such as ``ExecStart``."""
    (line,) = [line for line in unit.splitlines() if line.startswith(f"{directive}=")]
    return [arg.replace("PYTHON", sys.executable) for arg in shlex.split(line.partition("=")[2])]


def patch_computer_identity(monkeypatch, computer):
    """Make palclient see the given firmware UUID and machine ID, and no network adapters."""
    patch_function(monkeypatch, "read_firmware_uuid", lambda: computer["uuid"])
    patch_function(monkeypatch, "read_machine_id", lambda: computer["machine_id"])
    patch_function(monkeypatch, "machine_ids", tuple)


def is_json_subset(old, new):
    """Return whether two JSON values are equal, ignoring fields that only ``new`` has."""
    if isinstance(old, dict):
        return all(name in new and is_json_subset(value, new[name]) for name, value in old.items())
    if isinstance(old, list):
        return len(old) == len(new) and all(map(is_json_subset, old, new))
    return old == new
