"""Admin commands on a running server."""

from contextlib import closing
from dataclasses import asdict

import pytest

from palclient import ConfigError
from palserver.config.host.license_lock import LicenseLock
from palserver.state_dir.password import PasswordHash, read_password
from tests.support.simulated.server import SimulatedServer


def test_remove_frees_and_reports_checkouts_of_every_batch(tmp_path, monkeypatch):
    monkeypatch.setattr("palserver.node.admin_commands.REMOVAL_BATCH_SIZE", 2)
    with SimulatedServer(tmp_path, "1.0 permanent 3") as server:
        server.start()
        for lease_id in "abc":
            server.checkout(lease_id, user="ann")
        result = server.run(server.admin.remove(feature="F", user="ann", host=None, force=False))
        assert len(result["removed"]) == 3
        assert server.seats_in_use() == 0


def test_delayed_password_change_does_not_overwrite_newer_one(server):
    newer = PasswordHash(serial=2, hash="bb")
    older = PasswordHash(serial=1, hash="aa")
    for password in (newer, older):
        server.run(server.admin.execute("password", asdict(password)))
    assert read_password(server.settings.state_dir) == newer


def test_reread_locks_new_license_against_second_server(server):
    server.vendor += "x"
    server.write_license("1.0 permanent 3")
    server.run(server.admin.reread())
    files = server.node.files
    with closing(LicenseLock()) as second_lock, pytest.raises(ConfigError, match="already serving"):
        second_lock.acquire(files.license, files.server)
