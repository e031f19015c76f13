"""An application with several license sources, and other helpers for the client simulations."""

import logging
from datetime import date

import palclient
from palclient import Client
from palclient.issuing import Feature, PublisherKey, Server, issue_license, issue_on
from tests.support.simulated.server import DAY_S


def replace_license(scenario, server, *features):
    """Restart a server with a license for other features."""
    server_key = PublisherKey.load(server.settings.server_key).public
    servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key)]
    license_fields = {"vendor": server.vendor, "servers": servers, "features": list(features)}
    server.stop()
    server.license.write_text(issue_license(scenario.simulation.publisher_key, **license_fields))
    server.start()


def logged_warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]


PERPETUAL = {}
# The simulation starts at noon on this day.
TODAY = date(2030, 3, 1)
TOMORROW = date(2030, 3, 2)


class LicenseFallbackApplication:
    """An application with a server, a trial, and a license file that is not installed yet."""

    def __init__(self, redirect_scenario):
        self.scenario = redirect_scenario
        self.simulation = redirect_scenario.simulation
        self.server = redirect_scenario.old_server
        self.license_path = redirect_scenario.directory / "own.lic"
        self.trial_path = redirect_scenario.directory / "trial.lic"
        self.trial_path.write_text(self.issue_license(None, trial_days=30))  # No host ID.
        # Restart the server without the scenario's idle timeout.
        self.server.options.write_text("# No rules.")
        self.server.stop()
        self.server.start()

    def issue_license(self, hostid, **terms):
        """Return the text of a node-locked license or trial for feature F."""
        features = [Feature("F", **terms)]
        return issue_on(
            None, self.simulation.publisher_key, vendor="acme", features=features, hostid=hostid
        )

    def install_license(self, *lines):
        """Write a node-locked license with one line per dict of terms."""
        self.license_path.write_text(
            "".join(
                self.issue_license(palclient.computer_id(), **line_terms) for line_terms in lines
            )
        )

    def checkout(self, *, has_trial=False, **arguments):
        """Check out with a new client, clear the recorded events, and return the lease."""
        trial = self.trial_path if has_trial else None
        client = Client(
            license_file=self.license_path, trial_file=trial, **self.scenario.admin.client_options
        )
        lease = self.scenario.checkout(client, **arguments)
        self.scenario.events.clear()
        return lease

    def sleep_until_midnight(self, before_s):
        """Suspend the computer until ``before_s`` seconds before the date changes."""
        self.simulation.suspend_clients(DAY_S - self.simulation.wall_s % DAY_S - before_s)

    def sources_over_time(self, lease, seconds):
        """Advance the clock second by second, and return the lease's distinct sources in order."""
        sources = []
        for _ in range(seconds):
            self.simulation.advance(1)
            sources.append(source_of(lease))
        return list(dict.fromkeys(sources))


def source_of(lease):
    """Return where a lease's license comes from, or None if the lease is invalid."""
    if not lease.valid:
        return None
    if lease.is_trial:
        return "trial"
    if lease.is_local:
        return "node-locked"
    return "borrowed" if lease.is_borrowed else "floating"


LICENSE_TERMS = {"seats": 2, "borrow_hours": 9}
