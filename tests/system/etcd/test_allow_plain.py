"""TLS is turned on in a triad, on one server after the other."""

from contextlib import suppress

from palclient import Client, PalError
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.server_tls import wait_for_renewal, write_certificate


def test_no_program_loses_its_seat(triad, tmp_path):
    flags, ca_file = write_certificate(tmp_path)
    for node in triad.nodes:
        node.command += ["--ttl", 30]
    triad.start()
    events = []
    with Client(triad.servername, on_event=events.append) as old:
        lease = old.checkout("F")
        for node in triad.nodes:
            node.command += [*flags, "--allow-plain"]
            node.stop()
            triad.start(node)
        wait_until(
            lambda: "1 client is" in triad.wait_for_master().warnings(), "a count", TRIAD_TIMEOUT_S
        )
        assert "Check the master" in triad.nodes[2].warnings()
        assert lease.valid
    with Client(triad.servername, tls=str(ca_file), on_event=events.append) as new:

        def is_whole():
            with suppress(PalError):
                states = sorted(each.state for each in new.status().nodes)
                return states == ["master", "standby", "standby"]

        lease = new.checkout("F")
        for node in triad.nodes:
            node.command.remove("--allow-plain")
            node.stop()
            node.restart()
            wait_until(is_whole, "all three serve", TRIAD_TIMEOUT_S)
        wait_for_renewal(new)
        assert lease.valid
        assert "--allow-plain" not in str(new.status())
    assert "Lost" not in {type(each).__name__ for each in events}
