"""A single server that grows into a triad."""

import socket

from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until


class StandaloneToTriadMigration:
    """Runs one of a triad's servers standalone, and later joins it to the other two."""

    def __init__(self, triad, line=0):
        self.triad = triad
        self.node = triad.nodes[line]
        self._line = line  # index of the node's SERVER line in the license
        self.new_nodes = [node for node in triad.nodes if node is not self.node]
        self._triad_command = self.node.command
        self._triad_license = self.node.license_file.read_text()

    def run_standalone(self):
        """Start or restart the server with a single-server license, and wait until it serves."""
        node = self.node
        lines = self._triad_license.splitlines(keepends=True)
        node.kill()

        # Drop the triad's flags, and replace the license's three SERVER lines with this server's.
        node.command = self._triad_command[: self._triad_command.index("--node")]
        # With the same host ID as the other two servers, it would compete for their lock.
        server_line = lines[self._line].replace("ANY", f"HOSTNAME={socket.gethostname()}")
        node.license_file.write_text("".join([server_line, *lines[3:]]))

        node.restart()
        wait_until(
            lambda: node.try_status().get("state") == "master",
            "the server is the master",
            TRIAD_TIMEOUT_S,
        )

    def start_with_grants(self):
        """Start the server standalone, check out one seat, borrow two, and return both grants."""
        # Start twice, so that the server's term is higher than that of a new triad.
        self.run_standalone()
        self.run_standalone()
        return self.node.checkout().body, self.node.checkout(count=2, for_s=3600).body

    def join_triad(self):
        """Restart the server with the three-server license."""
        self.node.kill()
        self.node.command = self._triad_command
        self.node.license_file.write_text(self._triad_license)
        self.node.restart()

    def wait_until_migrated(self, grant):
        """Wait until the triad is serving under the cluster ID of the standalone server's grant."""

        def has_cluster_id():
            return all(
                node.try_status().get("cluster") == grant["cluster"] for node in self.triad.nodes
            )

        wait_until(has_cluster_id, "the triad has the old cluster id", TRIAD_TIMEOUT_S)
        self.triad.wait_until_serving()


def wait_for_logged_warning(node, text):
    """Wait until ``text`` appears both in a server's status warnings and in its log."""
    wait_until(lambda: text in node.warnings() and text in node.output, text, TRIAD_TIMEOUT_S)
