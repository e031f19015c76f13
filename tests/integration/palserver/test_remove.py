"""``palserver remove``: freeing a user's seats."""

import json

import pytest

from palclient import Client, cli
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import DAY_S

pytestmark = pytest.mark.real


@pytest.mark.long(each_python=True)
def test_removed_client_loses_lease_and_does_not_reclaim_seat(server):
    with Client(server.start("--ttl", 6).servername) as client:
        lease = client.checkout("F")
        user = server.pool()["holders"][0]["holder"]["user"]
        assert server.run_command("remove", "F", user).returncode == 0
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        assert server.pool()["in_use"] == 0
    server.wait_for_log("(REMOVED)")


def test_remove_revokes_lease_on_named_host_and_blocks_its_id_for_week(server):
    """A client must not regain a removed seat by repeating its checkout, even after a restart."""
    server.start()
    # The default holder is ann@pc7.
    removed_id = server.checkout().body["id"]
    other_host_id = server.checkout(host="pc8").body["id"]

    assert (
        server.run_command("remove", "F", "ann", "pc7").stdout == "Removed ann@pc7: 1 seat of F\n"
    )
    assert server.renews(other_host_id)
    assert server.pool()["in_use"] == 1

    server.kill()
    response = server.start(clock_offset_s=6.99 * DAY_S).checkout(removed_id)
    assert response.status == 410
    assert response.problem == "id-returned"


def test_removing_borrowed_seat_requires_force(server):
    server.start().checkout(user="bob", for_s=3600)
    result = server.run_command("remove", "F", "bob")
    assert result.returncode == 1
    assert "--force" in result.stderr
    assert server.run_command("remove", "F", "bob", "--force").returncode == 0
    assert server.pool()["in_use"] == 0


def test_remove_suggests_similar_holder_without_removing_it(server):
    """The log writes "Ann Lee" as Ann_Lee, so an administrator may copy that spelling."""
    checkout_id = server.start().checkout(user="Ann Lee", host="PC7").body["id"]
    result = server.run_command("remove", "F", "Ann_Lee", "pc7")
    assert result.returncode == 1
    assert server.renews(checkout_id) is True
    assert 'Did you mean "Ann Lee" on "PC7"?' in result.stderr
    assert "status --usage" in server.run_command("remove", "F", "bob").stderr


def test_remove_fails_with_wrong_admin_secret(server):
    """Knowing the admin port must not be enough to run commands."""
    checkout_id = server.start().checkout().body["id"]
    path = server.state_dir / "admin.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"secret": "0" * 64}))
    assert server.run_command("remove", "F", "ann").returncode == 5
    assert server.renews(checkout_id)


def test_status_usage_marks_borrowed_seats(server, capsys):
    """An administrator needs this to know which seats can be removed only with --force."""
    until = server.start().checkout(user="bob", for_s=3600).body["borrowed_until"]
    server.checkout()
    assert cli.main(["status", "--usage", "--servers", server.servername]) == 0
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "borrowed" in line]
    assert "bob" in line
    assert f"borrowed until {until}" in line


def test_remove_accepts_user_at_host_and_user_name_containing_at_sign(server, run_command):
    server.start()
    users = ("ann", "pc1"), ("ann", "pc2"), ("bo@corp.example", "pc1")
    ids = [server.checkout(user=user, host=host).body["id"] for user, host in users]
    assert run_command("remove", "F", "ann@pc1") == (0, "Removed ann@pc1: 1 seat of F\n")
    assert list(map(server.renews, ids)) == [False, True, True]
    # This "@" is part of the user name. The last command fails, since ann has no seat on pc9.
    assert run_command("remove", "F", "bo@corp.example").exit_code == 0
    assert run_command("remove", "F", "ann@pc9").exit_code == 1
