"""Applications stay in the field for years, so the client of every release must get a seat."""

import pytest

from palclient.licenses.file.signing import new_key, write_key
from tests.support.licenses import make_signed_license
from tests.support.processes.servers import ServerProcess
from tests.support.releases import RELEASES, home_environment, release_source

pytestmark = [pytest.mark.real, pytest.mark.slow]

FIRST_RELEASE = RELEASES[0]
"""The only client that cannot verify signatures."""


def test_client_of_every_release_gets_verified_seat(tmp_path):
    publisher_key = new_key()
    server_key = new_key()
    write_key(str(tmp_path / "own.pem"), server_key)
    with ServerProcess(tmp_path) as server:
        header = f"SERVER {server.host} ANY {server.port} KEY={server_key.public.hex()}"
        header += f"\nVENDOR {server.vendor}"
        line = f"FEATURE F {server.vendor} 1.0 permanent 1"
        server.license_file.write_text(make_signed_license(publisher_key, header, line))
        server.start("--server-key", tmp_path / "own.pem")

        # With a single seat, each client also proves that the previous one has checked in.
        for commit in RELEASES:
            keys = [] if commit == FIRST_RELEASE else [publisher_key.public.hex()]
            home = home_environment(tmp_path / commit)
            output = release_source(commit).run("first_checkout", server.servername, *keys, **home)
            assert output == "1", commit
