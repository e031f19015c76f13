"""A triad of a release is upgraded one server at a time, as docs/upgrade.md says."""

import json
import time

import pytest

from palclient import Client, __version__
from palclient.issuing import Feature
from tests.support.etcd.keyed_triad import ServerKeyTriad
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    install_version,
    run_admin_command,
    versioned_triad,
)
from tests.support.releases import CURRENT_SOURCE, SERVER_RELEASES, release_source
from tests.support.systems import needs_linux


def switch_version(source, node):
    """Like `install`, but keep the rest of the environment: a managed etcd is found on the PATH."""
    environment = node.environment
    install_version(source, node)
    node.environment = environment | node.environment


class Site:
    """A triad in use: each master lends a seat and grants one, and a program holds a lease."""

    def __init__(self, triad, lease):
        self.triad, self.lease, self.grants = triad, lease, []

    def use(self):
        """Check the triad as it is now, and take seats. Return whether the master is today's."""
        triad, lease = self.triad, self.lease
        master = triad.wait_until_serving()
        term = master.status()["term"]
        assert_grants_preserved(triad, *(each for each in self.grants if each["term"] < term))
        self.grants += [triad.checkout().body, triad.checkout(for_s=3600).body]
        assert triad.pool()["in_use"] == len(self.grants) + 1
        ends = time.monotonic() + lease.expires_in()
        wait_until(
            lambda: time.monotonic() + lease.expires_in() > ends + 1, "a renewal", TRIAD_TIMEOUT_S
        )
        assert not any("differ" in node.warnings() for node in triad.nodes if node.is_running)
        return master.status()["software"] == f"palserver/{__version__}"

    def administer(self, node):
        """The commands of one server reach the other two, whatever their versions."""
        assert self.triad.checkout(user="gus").status == 201
        run_admin_command(node, "remove", "F", "gus")
        run_admin_command(node, "reread")
        report = json.loads(run_admin_command(node, "report", "--json"))
        assert report["missing"] == []
        checkouts = sum(each["checkouts"] for each in report["users"] if each["user"] == "ann")
        assert checkouts == len(self.grants)

    def restart(self, node, source):
        """Stop a server, let the others serve, and start it with this version."""
        node.stop()
        self.triad.wait_until_serving()
        switch_version(source, node)
        self.triad.start(node)


@pytest.mark.parametrize("commit", SERVER_RELEASES)
def test_a_rolling_upgrade_keeps_held_and_borrowed_seats(commit, tmp_path):
    """On the way the master is an old server, a new one, an old one again, and a new one."""
    old = release_source(commit)
    with versioned_triad(tmp_path, old) as triad:
        triad.write_license(F="permanent 20 BORROW=720")
        primary, secondary, tertiary = triad.nodes
        triad.start()
        client = Client(triad.servername, timeout=TRIAD_TIMEOUT_S, reacquire="never")
        with client, client.checkout("F", ttl=20) as lease:
            site, seq = Site(triad, lease), lease.grant.seq
            assert not site.use()

            site.restart(tertiary, CURRENT_SOURCE)
            site.restart(secondary, CURRENT_SOURCE)
            assert not site.use()
            site.administer(tertiary)

            # The primary's machine restarts before its turn.
            site.restart(primary, old)
            assert site.use()
            site.administer(primary)

            # The new master is killed, and goes back to the release.
            secondary.kill()
            assert not site.use()
            install_version(old, secondary)
            triad.start(secondary)
            site.restart(primary, CURRENT_SOURCE)
            assert not site.use()

            site.restart(secondary, CURRENT_SOURCE)
            assert site.use()
            site.administer(secondary)
            assert lease.valid is True
            assert lease.grant.seq == seq


@needs_linux("several loopback addresses, and /proc")
def test_a_triad_with_the_managed_etcd_is_upgraded_and_downgraded(tmp_path):
    old = release_source(SERVER_RELEASES[-1])
    with ServerKeyTriad(tmp_path) as triad:
        triad.features = (Feature("F", seats=20, borrow_hours=720),)
        triad.write_license()
        for node in triad.nodes:
            switch_version(old, node)
        triad.start()
        client = Client(triad.servername, timeout=TRIAD_TIMEOUT_S, reacquire="never")
        with client, client.checkout("F", ttl=45) as lease:
            site = Site(triad, lease)
            assert not site.use()
            for source in (CURRENT_SOURCE, old):
                for node in reversed(triad.nodes):
                    site.restart(node, source)
                assert site.use() is (source is CURRENT_SOURCE)
                site.administer(triad.primary)
            assert lease.valid
