"""The server's `LicenseRequestDispatcher` with an in-memory seat table and a virtual clock."""

import json
from datetime import UTC, datetime

from palclient import read_license_file, read_options_file
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.rules.pool_lines import build_pool_lines
from palserver.licensing.service import LicenseRequestDispatcher
from palserver.licensing.tracking.removal import find_checkout_ids
from palserver.model.node_config import NodeConfig
from palserver.model.record_codec import records_from_json, records_to_json
from palserver.model.requests import Checkout, Renew, Return
from palserver.model.roles import Role
from palserver.model.seats import RecordVersion, SeatTable

LICENSE_HEADER = "SERVER lic1 ANY 27000\nVENDOR acme\n"
START_S = datetime(2030, 1, 1, tzinfo=UTC).timestamp()
DAY_S = 24 * 3600.0


class DispatcherHarness:
    """Serves the license ``lines`` under the rules in ``options``, starting on 2030-01-01.

    The harness also acts as the dispatcher's write log, and stores every write immediately.
    """

    def __init__(self, lines, options="", *, ttl_s=120.0, **dispatcher_options):
        self.now = 0.0
        self.term = 0
        self.usage_events = []
        self._ttl_s = ttl_s
        self._dispatcher_options = dispatcher_options
        self._load_files(lines, options)
        self.table = SeatTable({}, now=0.0)
        self.restart()

    def _load_files(self, lines, options):
        """Build the node's config and rules from the text of the license and options files."""
        license_file = read_license_file((LICENSE_HEADER + lines).encode())
        options_file = read_options_file(options.encode())
        assert license_file.errors + options_file.errors == ()
        pools = build_pool_lines(license_file)
        self.rules = build_option_rules(options_file if options else None, pools)
        self.config = NodeConfig(
            role=Role.PRIMARY,
            triad=("27000@lic1",),
            features={name: sum(line.seats for line in pool) for name, pool in pools.items()},
            lines=pools,
            ttl_s=self._ttl_s,
            wall_epoch_s=START_S,
        )

    def restart(self):
        """Start a new term from the serialized seat records alone, as after a failover."""
        stored = json.loads(json.dumps(records_to_json(self.table.records())))
        self.table = SeatTable(self.config.features, records_from_json(stored), now=self.now)
        self.term += 1
        self.next_version = RecordVersion(self.term, 1)
        self.service = LicenseRequestDispatcher(
            self.config,
            self.table,
            self,
            failover_s=0.0,
            now=self.now,
            rules=self.rules,
            **self._dispatcher_options,
        )

    def reread(self, lines, options=""):
        """Replace the license lines and the options without restarting."""
        self._load_files(lines, options)
        self.service.reconfigure(self.config, self.rules)

    def count_pending_records(self):
        """Report no unstored records to the dispatcher, since writes complete immediately."""
        return 0

    def _apply_records(self, records, usage_events):
        """Write records to the seat table, and collect their usage events."""
        self.table.apply(records, self.now)
        self.next_version = RecordVersion(self.term, self.next_version.op + 1)
        self.usage_events += usage_events

    def request(self, request):
        """Dispatch a request, and store the response body in `last_response`.

        Return the HTTP status on success, or else the problem name, such as "seats-taken".
        """
        decision = self.service.handle_request(request, waited_s=0.0, now=self.now)
        self._apply_records(decision.records, decision.usage_events)
        self.last_response = decision.response.body
        return (
            str(self.last_response.get("type", "")).rpartition(":")[2] or decision.response.status
        )

    def checkout(self, lease_id, holder="ann", feature="A", count=1, version="0", **fields):
        """Request seats for ``holder``, given as ``user[@host[@display]]``.

        Return 201 if granted, 202 if queued, or else the problem name. Pass ``for_s`` to borrow.
        """
        holder_fields = {"host": "pc"} | dict(
            zip(("user", "host", "display"), holder.split("@"), strict=False)
        )
        return self.request(
            Checkout(
                id=lease_id,
                feature=feature,
                version=version,
                count=count,
                holder=holder_fields,
                **fields,
            )
        )

    def checkin(self, *ids):
        """Check in the leases with these IDs in one request."""
        assert self.request(Return(ids=ids)) == 200

    def renew(self, *ids):
        """Renew leases, and return the IDs of those that were renewed."""
        self.request(Renew(ids=ids))
        return [
            lease_id
            for lease_id, result in self.last_response["results"].items()
            if "ttl_s" in result
        ]

    def remove(self, feature, user, host=None, *, force=False):
        """Remove a user's checkouts, as an administrator does.

        Return how many were removed, and how many remain borrowed.
        """
        ids = find_checkout_ids(self.table.held_checkouts(), feature, user, host)
        decision = self.service.remove_checkouts(ids, force=force, now=self.now)
        self._apply_records(decision.records, decision.usage_events)
        return {name: len(entries) for name, entries in decision.response.body.items()}

    def advance(self, seconds):
        """Advance the virtual clock, and process every expiry that is due."""
        self.now += seconds
        for _ in range(1_000):
            if self.service.state.next_expiry > self.now:
                return
            self._apply_records(*self.service.expire(self.now))
        raise AssertionError("an expiry is still due after 1,000 calls of expire()")

    def seats_in_use(self):
        """Return the seats in use by feature."""
        return {pool["feature"]: pool["in_use"] for pool in self.service.summarize_pools(self.now)}
