"""Admin commands on a running server."""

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
