"""Access keys on three servers."""

import pytest

from palclient import CheckoutDenied, Client
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.console import ConsoleClient
from tests.support.processes.released_servers import install_version, versioned_triad
from tests.support.releases import CURRENT_SOURCE, SERVER_RELEASES, release_source

OLD, NEW = "old-0123456789abcdef", "new-0123456789abcdef"


def test_each_server_refuses_strangers_and_the_keys_of_the_master_count(triad):
    files = {node: node.license_file.with_name("keys") for node in triad.nodes}
    for node, path in files.items():
        path.write_text(OLD)
        node.command += ["--access-keys", path]
    master, tertiary = triad.start(), triad.nodes[2]
    answers = {node: node.checkout() for node in triad.nodes}
    assert {answer.status for answer in answers.values()} == {401}
    # Clients of 0.2.0 must see one master.
    assert [node for node, answer in answers.items() if answer.body["term"]] == [master]
    assert "differ" not in master.warnings()

    files[master].write_text(f"{OLD}\n{NEW}")
    assert "access keys differ" in master.run_command("reread").stderr
    wait_until(lambda: "access keys differ" in tertiary.warnings(), "all warn")
    standby_first = ",".join(node.servername for node in reversed(triad.nodes))
    with Client(standby_first, access_key=NEW) as client, client.checkout("F") as lease:
        for path in files.values():
            path.write_text(f"{OLD}{NEW}")
        assert tertiary.run_command("reread").returncode == 0
        wait_until(lambda: "differ" not in master.warnings(), "the warning ends")
        assert master.renews(lease.id)
        with pytest.raises(CheckoutDenied, match="not valid"):
            client.checkout("F")
    assert len(master.status()["configuration"]) == 3


def test_keys_come_to_a_released_triad_one_server_at_a_time(tmp_path):
    (keys := tmp_path / "keys").write_text(NEW)
    with versioned_triad(tmp_path, release_source(SERVER_RELEASES[0])) as triad:
        primary, secondary, tertiary = triad.nodes
        install_version(CURRENT_SOURCE, secondary, tertiary)
        secondary.command += ["--access-keys", keys]
        assert triad.start() is primary
        held = triad.checkout(user="alice").body["id"]
        wait_until(
            lambda: "access keys differ" in secondary.warnings(), "it warns", TRIAD_TIMEOUT_S
        )
        wait_until(
            lambda: "alice" in ConsoleClient(tertiary).get_text(),
            "all may see the seats",
            TRIAD_TIMEOUT_S,
        )

        primary.kill()
        assert triad.wait_until_serving() is secondary
        assert triad.renews(held) is True
        assert triad.checkout().status == 401
        # It has no keys itself, but the master would not tell this visitor.
        page = ConsoleClient(tertiary).get_text()
        assert "alice" not in page
        assert "Log in to see" in page
