"""A simulated server with signed license files, for tests of the automatic renewal."""

from dataclasses import replace

from palclient.licenses.file.signing import new_key
from palserver.model.license_lines import count_for_version, valid_spans
from palserver.node.automatic_renewal import SETTLE_S
from tests.support.licenses import make_signed_license
from tests.support.simulated.server import DAY_S, SimulatedServer

KEY = new_key()


class RenewalSite(SimulatedServer):
    """A server with a license directory, whose clock is at noon on 2030-03-01."""

    def __init__(self, directory):
        super().__init__(directory, ttl_s=100 * DAY_S)
        self.license.unlink()
        self.settings = replace(self.settings, license=directory)

    def write(self, name, *lines, key=KEY, port=27000):
        """Sign and save license lines, which are given without their vendor."""
        header = f"SERVER 127.0.0.1 ANY {port}\nVENDOR {self.vendor}"
        words = [line.split(" ", 2) for line in lines]
        lines = [f"{kind} {feature} {self.vendor} {terms}" for kind, feature, terms in words]
        path = self.license.with_name(f"{name}.lic")
        path.write_text(make_signed_license(key, header, *lines))
        return path

    def start_with(self, *lines):
        """Start the server with these lines in old.lic."""
        self.write("old", *lines)
        self.start().settle()

    def restart(self):
        """Stop and start the server, and settle."""
        self.stop()
        self.start().settle()

    def settle(self):
        """Let the server notice a change on disk, act on it, and refresh its warnings."""
        for seconds in 0, SETTLE_S, 1:
            self.advance(seconds)
            self.run(self.admin.renewal.poll())
        self.run(self.admin.refresh_warnings())

    def pass_days(self, days):
        """Move to the same time on a later day, and settle."""
        self.advance(days * DAY_S)
        self.settle()

    def reach_midnight(self):
        """Decide about the files on disk, and move to the first instant of the next day."""
        self.settle()
        self.advance(DAY_S - self.wall_s() % DAY_S)

    def count(self, feature="F", version="1.0"):
        """Return the seats that can run this version now."""
        pool = self.node.files.lines.get(feature, ())
        return count_for_version(valid_spans(pool, self.wall_s()), version)

    def explain_wait(self):
        """Return the warning that says why a renewal waits, or ""."""
        return " ".join(text for text in self.warnings("license") if "cannot renew" in text)
