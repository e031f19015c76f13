"""``python -m fakeserver --listen`` after a dead machine was replaced by one of a new name."""

import sys
import uuid
from contextlib import ExitStack, contextmanager

import httpx
import pytest

from fakeserver.backends.state_dirs import SERVERS_FILE, find_state_dir, record_servers
from tests.support.ports import free_ports
from tests.support.processes.children import PythonProcess, wait_until

ROLES = ("primary", "secondary", "tertiary")


@contextmanager
def running(folder, numbers, port, way):
    """Run a triad on 127.0.0.N, each node with a home of its own; yield a client of its master."""
    lines = [f"SERVER 127.0.0.{number} ANY {port}" for number in numbers]
    lines += ["VENDOR palisade", "FEATURE F palisade 1.0 permanent 5 BORROW", ""]
    (folder / "license.dat").write_text("\n".join(lines), "ascii")
    with ExitStack() as stack:
        for role, number in zip(ROLES, numbers, strict=True):
            home = str(folder / str(number))
            words = ["--listen", "--license", str(folder / "license.dat"), "--node", role]
            words += {"folder": ["--state-dir", home], "id": ["--cluster", "ours"]}.get(way, [])
            names = {"XDG_STATE_HOME": home, "FAKESERVER_SECRET": "sixteen-characters"}
            child = PythonProcess(
                "fakeserver", *words, "--heartbeat=0.4", module=True, environment=names
            )
            stack.enter_context(child).wait_for_line(role)
        http = stack.enter_context(httpx.Client(trust_env=False))

        def is_whole():
            urls = [f"http://127.0.0.{number}:{port}/v1" for number in numbers]
            states = [http.get(f"{url}/status").json()["state"] for url in urls]
            http.base_url = urls[states[1] == "master"]
            return sorted(states) == ["master", "standby", "standby"]

        wait_until(is_whole, "all follow a master")
        yield http


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")
@pytest.mark.parametrize("way", ["default", "as released", "folder", "id"])
def test_borrowed_seats_survive_each_replacement_and_restart(tmp_path, way):
    """So does the cluster id (B1)."""
    (port,) = free_ports(1)
    asked = {"feature": "F", "version": "0", "count": 3, "holder": {"user": "ann", "host": "pc"}}
    with running(tmp_path, (2, 3, 4), port, way) as master:
        grant = master.put(f"/borrows/{uuid.uuid4()}", json=asked | {"for_s": 3600}).json()
    if way == "as released":
        for path in tmp_path.rglob(SERVERS_FILE):
            path.unlink()
    for numbers in (5, 3, 4), (5, 3, 4), (5, 6, 4):
        with running(tmp_path, numbers, port, way) as master:
            usage = master.get("/usage").json()
            assert usage["cluster"] == grant["cluster"]
            assert usage["features"][0]["in_use"] == 3


def test_the_folder_of_another_triad_or_node_is_left_alone(tmp_path):
    """One server in common is not enough."""
    old, usual = tmp_path / "old" / "primary", tmp_path / "new" / "primary"
    record_servers(old, "1@a", ["1@a", "1@b", "1@c"])
    (old / "ballot.json").touch()
    assert find_state_dir(usual, "1@a", ["1@a", "1@b", "1@d"], None) == old
    assert find_state_dir(usual, "1@a", ["1@a", "1@d", "1@e"], None) == usual
    assert find_state_dir(usual, "1@d", ["1@d", "1@b", "1@c"], None) == usual
