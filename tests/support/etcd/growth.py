"""A single server that grows into a triad."""

import socket

from tests.support.etcd.triad import LIMIT_S
from tests.support.processes.children import wait_until


class Single:
    """The server of a triad that has run alone before, and the two ``new`` ones."""

    def __init__(self, triad, line=0):
        self.triad, self.node, self._line = triad, triad.nodes[line], line
        self.new = [node for node in triad.nodes if node is not self.node]
        self._command, self._license = self.node.command, self.node.license.read_text()

    def run_alone(self):
        """Start or restart it with a license for one."""
        node, lines = self.node, self._license.splitlines(keepends=True)
        node.kill()
        node.command = self._command[: self._command.index("--node")]
        # With the host ID of the others it would need the lock that one of them has.
        own = lines[self._line].replace("ANY", f"HOSTNAME={socket.gethostname()}")
        node.license.write_text("".join([own, *lines[3:]]))
        node.restart()
        wait_until(lambda: node.seen().get("state") == "master", "it serves", LIMIT_S)

    def lend(self):
        """Return two grants of three seats. It has had several terms."""
        self.run_alone()
        self.run_alone()
        return self.node.take().body, self.node.take(count=2, for_s=3600).body

    def join(self):
        """Restart it with the license for three."""
        self.node.kill()
        self.node.command = self._command
        self.node.license.write_text(self._license)
        self.node.restart()

    def wait_until_counted(self, grant):
        """Wait until all three are in the cluster of this grant."""

        def is_counted():
            return all(node.seen().get("cluster") == grant["cluster"] for node in self.triad.nodes)

        wait_until(is_counted, "the triad has the old cluster id", LIMIT_S)
        self.triad.wait_until_serving()


def wait_for_warning(node, words):
    """Wait until the status and the log have it."""
    wait_until(lambda: words in node.warnings() and words in node.said, words, LIMIT_S)
