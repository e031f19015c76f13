"""Read and use what an earlier release has stored."""

import json
import re
import shlex
import sys
import time

from tests.compat.internals import replace


def read_facts(path):
    """Return them, and the offset of a clock that shows a minute after they were written."""
    facts = json.loads(path.read_text())
    return facts, facts["wall_s"] + 60 - time.time()


def read_keys_for(triad, path):
    """Return the stored keys of etcd, as if the release had had the ports of this triad."""
    text = path.read_text()
    servers = json.loads(json.loads(text)["table/meta"])["servers"]
    names = dict(zip(servers, triad.servername.split(","), strict=True))
    return json.loads(re.sub(r"\d+@[\d.]+", lambda found: names[found[0]], text))


def command_of(unit, name):
    """Return a command of a systemd unit."""
    (line,) = [line for line in unit.splitlines() if line.startswith(f"{name}=")]
    return [word.replace("PYTHON", sys.executable) for word in shlex.split(line.partition("=")[2])]


def be_computer(monkeypatch, computer):
    """Have the UUID and the machine id of a computer, and no network adapter."""
    replace(monkeypatch, "read_firmware_uuid", lambda: computer["uuid"])
    replace(monkeypatch, "read_machine_id", lambda: computer["machine_id"])
    replace(monkeypatch, "machine_ids", tuple)
