"""The latest release's server and signed client apply the orders that ``--replace`` issues."""

import pytest

from palclient.licenses.file.signing import new_key, write_key
from tests.support.license_cli import OrderDesk
from tests.support.processes.released_servers import ReleasedServerProcess, run_admin_command
from tests.support.releases import LATEST_RELEASE, release_source

pytestmark = [pytest.mark.real, pytest.mark.slow]

# The options of each order, and the customer's seats after it.
ORDERS = [
    ("--add --feature F=5 --feature G=1", {"F": 10, "G": 1}),
    ("--replace --feature F=10 --expires 2091-12-31", {"F": 10, "G": 1}),
    ("--replace --feature F=10 --version 2", {"F": 10, "G": 1}),
    ("--replace --feature F=4 --drop G", {"F": 4}),
    ("--replace --feature F=8 --starts 2092-01-01 --expires 2092-12-31", {"F": 4}),
    ("--replace --feature F=6 --feature G=1 --expires 2091-12-31", {"F": 6, "G": 1}),
    ("--drop G", {"F": 6}),
]


def test_release_serves_renewal_upgrade_and_reduction_beside_old_files(tmp_path):
    release = release_source(LATEST_RELEASE)
    server_key = new_key()
    write_key(str(tmp_path / "own.pem"), server_key)
    desk = OrderDesk(tmp_path)
    with ReleasedServerProcess(tmp_path, release, "--server-key", tmp_path / "own.pem") as server:
        server.license_file.unlink()
        server.command[server.command.index(server.license_file)] = tmp_path
        desk.issue(
            f"--servers {server.servername} --hostids ANY --server-keys {server_key.public.hex()}"
            f" --vendor {server.vendor} --feature F=5 --expires 2090-12-31",
            like=None,
        )
        server.start()
        for flags, seats in ORDERS:
            desk.issue(flags)
            run_admin_command(server, "reread")
            pools = server.request("GET", "/v1/usage").body["features"]
            assert {pool["feature"]: pool["total"] for pool in pools} == seats
            granted = release.run("signed_seats", server.servername, desk.key.public, seats["F"])
            assert granted == str(seats["F"])
