"""A simulated triad for the tests of updates that do not reach every server."""

from contextlib import contextmanager
from datetime import UTC, datetime

from palserver.model.timing import NEVER
from palserver.triad.election.session import VERSIONS_KEY
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad import triad_control
from tests.simulation.etcd_triad.firewalled_triad import firewalled_triad
from tests.simulation.etcd_triad.triad_control import get_status, get_warnings, run_until

MIDNIGHT_S = datetime(2023, 11, 15, tzinfo=UTC).timestamp()  # The simulation's first.
ADD_ON = "FEATURE SIM acme 1.0 permanent 3 SIGN=0123ABCD\n"
EXCLUSION = f"EXCLUDE {FEATURE} USER leaver\n"
OLD_KEY = "k7Qw2Zr9Lm4Xv8Bn3Tc6Hy1Jd5Fs0PgA\n"
NEW_KEY = "Ue3Wi8Ro1Ma6Nz9Cx4Vb7Kl2Gh5Dq0SY\n"
NO_RULES = "# No rules.\n"


class ManagedSite:
    """A simulated triad whose administrator edits files, rereads them and restarts servers."""

    def __init__(self, triad):
        self.triad = triad
        self.servers = self.primary, self.secondary, self.tertiary = triad.history.nodes
        self.standbys = self.servers[1:]
        self.license = self.primary.license

    def save(self, name, text, *targets):
        """Copy a file to each server in turn."""
        for server in targets:
            self.triad.advance(0.2)
            server.install_file(name, text)

    def reread(self):
        """Reread on all running servers."""
        server = self.secondary if self.secondary.node else self.primary
        task = server.run_admin_command("reread", force=True)
        run_until(self.triad.world, task.done)
        self.triad.advance(2)

    def stop(self, server):
        """Stop a server, and wait for any handover."""
        triad_control.stop(server)
        self.triad.advance(2)

    def start(self, *targets, wait_s=8):
        """Start servers with the files that are now on their disks."""
        for server in targets:
            triad_control.start_server(server)
            server.loop.start(server.node.publish_health())
        self.triad.advance(wait_s)

    def restart(self, server):
        """Stop a server, and start it again."""
        self.stop(server)
        self.start(server)

    def miss_update(self, name="acme.opt", text=EXCLUSION):
        """Update both other servers while the primary is off."""
        self.stop(self.primary)
        self.save(name, text, *self.standbys)
        self.reread()
        self.triad.new_masters.clear()

    def require_access_keys(self):
        """Restart each server with `OLD_KEY` in ``keys.txt``."""
        self.save("keys.txt", OLD_KEY, *self.servers)
        for server in reversed(self.servers):
            server.change_settings(access_keys=server.state_dir.with_name("keys.txt"))
            self.restart(server)

    def write_versions(self, value):
        """Replace etcd's record of the current files."""
        etcd = self.primary.node.store.etcd
        triad_control.run_on_server(self.primary, etcd.transact([etcd.put_op(VERSIONS_KEY, value)]))
        self.triad.advance(2)

    def start_slow_mode(self, server):
        """Put a server into slow mode for good, although its writes are fast."""
        slow_mode = server.node.store.slow_mode
        slow_mode.lease_ttl_s = 24
        slow_mode.is_active = True
        slow_mode._recheck_at = NEVER
        self.triad.advance(2)

    def warned_servers(self):
        """Return the names of the servers that warn about a missed update."""
        running = (server for server in self.servers if server.node)
        return [it.name for it in running if "missed an update" in " ".join(get_warnings(it))]

    def list_triad_warnings(self, server):
        """Return a server's warnings about the triad."""
        return [it["text"] for it in get_status(server)["warnings"] if it["kind"] == "triad"]

    def time_election(self):
        """Return how long it takes until a server begins a term."""
        triad = self.triad
        started_at = triad.world.now
        triad.new_masters.clear()
        run_until(triad.world, lambda: triad.new_masters)
        return triad.world.now - started_at


@contextmanager
def managed_site(*, primary_is_master):
    """Yield a running site with an options file that has no rules."""
    with firewalled_triad(primary_is_master=primary_is_master) as triad:
        site = ManagedSite(triad)
        for server in site.servers:
            server.loop.start(server.node.publish_health())
        site.save("acme.opt", NO_RULES, *site.servers)
        site.reread()
        yield site
