"""The grown ttl in a triad whose successor is of release 0.3.0."""

from contextlib import ExitStack

from benchmarks import load
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.server_tls import write_certificate
from tests.support.releases import release_source

# Two desktops take as long as a campus.
SLOW_HANDSHAKES = """
import sys, palserver.cli
from palserver.web import reconnect_estimate
reconnect_estimate.MIN_CLIENTS, reconnect_estimate.measure_handshake_s = 2, lambda tls: 20.0
sys.exit(palserver.cli.main())
"""


def test_a_successor_of_the_last_release_knows_the_grown_ttl(triad, tmp_path):
    first, *others = triad.nodes
    first.command[1:3] = "-c", SLOW_HANDSHAKES
    first.command += [*write_certificate(tmp_path)[0], "--allow-plain"]
    for node in others:
        node.environment = {
            "PYTHONPATH": str(release_source("3c9e8fe3").directory),
            "PYTHONSAFEPATH": "1",
        }
    triad.write_license("PRIMARY_IS_MASTER")
    triad.start()
    wait_until(lambda: triad.wait_for_master() is first, "the primary serves", TRIAD_TIMEOUT_S)
    ids = [triad.checkout().body["id"], triad.checkout(ttl_s=120).body["id"]]

    def ttls():
        answer = triad.send_to_master(
            lambda master: master.request("POST", "/v1/renewals", {"ids": ids})
        )
        return [answer.body["results"][each]["ttl_s"] for each in ids]

    assert ttls() == [120, 120]
    with ExitStack() as stack:
        for each in ids:
            load.ask(stack.enter_context(first.connect()), load.renewal_request([each]))
        wait_until(lambda: ttls() == [360, 120], "the ttl grows", TRIAD_TIMEOUT_S)
    assert first.status()["configuration"] == others[0].status()["configuration"]
    first.kill()
    assert ttls() == [360, 120]
    assert others[0].status()["software"] == "palserver/0.3.0"
    assert "_ttl" not in str(triad.usage())
