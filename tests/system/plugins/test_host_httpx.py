"""A bundle in Debian's Python, where the old ``python3-httpx`` hides the bundled httpx."""

import os
import subprocess

import pytest

from fakeserver import FakeTriad

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PLUGIN = """
import sys, time

bundle, servername, ca_file, publisher_key = sys.argv[1:]
sys.path.append(bundle)
import httpcore, httpx, palclient

host_names = set(vars(httpcore))
print(httpx.__file__, httpcore.__file__, flush=True)
with palclient.Client(servername, tls=ca_file, publisher_keys=[publisher_key]) as client:
    with client.checkout("F") as lease:
        first_master = lease.master
        print(lease.valid, flush=True)
        input()
        deadline = time.monotonic() + 30
        while lease.master == first_master and time.monotonic() < deadline:
            time.sleep(0.05)
        assert lease.master != first_master
        assert lease.valid
    assert client.usage()[0].in_use == 0
    client.checkout("F").checkin()
with palclient.Client(servername, tls=True) as client:
    print(client.status().nodes[-1].outcome)
assert set(vars(httpcore)) == host_names, "palclient has modified the host's module."
"""


@pytest.mark.parametrize("uses_host_packages", [True, False], ids=["host's", "bundled"])
def test_seat_survives_failover_over_tls(build_dir, uses_host_packages):
    bundle = build_dir / "acme_survey/bundle"
    python = ["/usr/bin/python3", "-I" if uses_host_packages else "-IS", "-c", PLUGIN]
    library_directory = "/usr/lib/python3/dist-packages" if uses_host_packages else bundle
    with FakeTriad(features={"F": 1}, tls=True, signed=True, ttl_s=10) as triad:
        master = triad.wait_until_serving()
        with subprocess.Popen(
            [*python, bundle, str(triad.servername), triad.ca_file, *triad.publisher_keys],
            env={"HOME": os.fspath(build_dir)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as plugin:
            assert plugin.stdout.readline().split() == [
                f"{library_directory}/{name}/__init__.py" for name in ("httpx", "httpcore")
            ]
            assert plugin.stdout.readline() == "True\n"
            master.kill()
            assert plugin.communicate("\n", timeout=120)[0] == "not trusted\n"
            assert plugin.returncode == 0
