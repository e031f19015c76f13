"""A license service on a table of its own, with a virtual clock."""

import json
from datetime import UTC, datetime

from palclient import read_license_file, read_options_file
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.rules.pool_lines import build_pool_lines
from palserver.licensing.service import LicenseRequestDispatcher
from palserver.model.node_config import NodeConfig
from palserver.model.record_codec import records_from_json, records_to_json
from palserver.model.requests import Checkout, Renew, Return
from palserver.model.roles import Role
from palserver.model.seats import RecordVersion, SeatTable

LICENSE_HEADER = "SERVER lic1 ANY 27000\nVENDOR acme\n"
START_S = datetime(2030, 1, 1, tzinfo=UTC).timestamp()
DAY_S = 24 * 3600.0


class DispatcherHarness:
    """Serves license ``lines`` from 1 January 2030 on. It is its own write log."""

    def __init__(self, lines, options="", *, ttl_s=120.0, **policy):
        self.now, self.term, self.usage_events = 0.0, 0, []
        self._ttl_s, self._policy = ttl_s, policy
        self._read(lines, options)
        self.table = SeatTable({}, now=0.0)
        self.restart()

    def _read(self, lines, options):
        read, rules = (
            read_license_file((LICENSE_HEADER + lines).encode()),
            read_options_file(options.encode()),
        )
        assert read.errors + rules.errors == ()
        pools = build_pool_lines(read)
        self.rules = build_option_rules(rules, pools) if options else None
        self.config = NodeConfig(
            role=Role.PRIMARY,
            triad=("27000@lic1",),
            features={name: sum(line.seats for line in pool) for name, pool in pools.items()},
            lines=pools,
            ttl_s=self._ttl_s,
            wall_epoch_s=START_S,
        )

    def restart(self):
        """Begin a new term with nothing but the stored records."""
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
            **self._policy,
        )

    def reread(self, lines, options=""):
        """Continue with other files."""
        self._read(lines, options)
        self.service.reconfigure(self.config, self.rules)

    def count_pending_records(self):
        """Every write is safe at once."""
        return 0

    def _write(self, records, usage):
        self.table.apply(records, self.now)
        self.next_version = RecordVersion(self.term, self.next_version.op + 1)
        self.usage_events += usage

    def request(self, request):
        """Return the status or the name of the problem; `body` has the rest."""
        decision = self.service.handle_request(request, waited_s=0.0, now=self.now)
        self._write(decision.records, decision.usage_events)
        self.last_response = decision.response.body
        return (
            str(self.last_response.get("type", "")).rpartition(":")[2] or decision.response.status
        )

    def checkout(self, name, holder="ann", feature="A", count=1, version="0", **more):
        """Return the status, or the name of the problem. ``holder`` is ``user[@host[@display]]``."""
        fields = {"host": "pc"} | dict(
            zip(("user", "host", "display"), holder.split("@"), strict=False)
        )
        return self.request(
            Checkout(id=name, feature=feature, version=version, count=count, holder=fields, **more)
        )

    def checkin(self, *ids):
        """Return these checkouts in one request."""
        assert self.request(Return(ids=ids)) == 200

    def renew(self, *ids):
        """Return the ids that are still held."""
        self.request(Renew(ids=ids))
        return [name for name, result in self.last_response["results"].items() if "ttl_s" in result]

    def remove(self, feature, user, host=None, *, force=False):
        """Return how many checkouts were removed, and how many stay borrowed."""
        ids = self.service.find_checkout_ids(feature, user, host)
        decision = self.service.remove_checkouts(ids, force=force, now=self.now)
        self._write(decision.records, decision.usage_events)
        return {name: len(entries) for name, entries in decision.response.body.items()}

    def advance(self, seconds):
        """Let time pass, and free what has expired."""
        self.now += seconds
        for _ in range(1_000):
            if self.service.next_expiry > self.now:
                return
            self._write(*self.service.expire(self.now))
        raise AssertionError("the service stays due")

    def seats_in_use(self):
        """Return the seats in use by feature."""
        return {pool["feature"]: pool["in_use"] for pool in self.service.summarize_pools(self.now)}
