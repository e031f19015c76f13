"""Print each options file's digest, and the results of its checkouts, for a JSON list of sites."""

import json
import sys
from pathlib import Path

from palclient import read_license_file, read_options_file
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.rules.pool_lines import build_pool_lines
from palserver.model.digests import digest_configuration
from palserver.model.node_config import NodeConfig
from palserver.model.requests import ADDRESS_KEY
from palserver.model.roles import Role


def decide(rules, feature, client):
    errors = rules.check_access(feature, client), rules.check_borrow_access(feature, client)
    limits, reserve_lines, *_ = rules.get_quotas(feature, client)
    quotas = [(limit.line, limit.type, limit.name.lower(), limit.seats) for limit in limits]
    return [error and dict(error.body) for error in errors], quotas, reserve_lines


def evaluate(site):
    pools = build_pool_lines(read_license_file(site["license"].encode()))
    options = read_options_file(site["options"].encode())
    assert not options.errors, options.errors
    rules = build_option_rules(options, pools)
    config = NodeConfig(role=Role.PRIMARY, triad=("@lic1",), features={}, lines=pools, ttl_s=9)
    decisions = [
        decide(rules, feature, {"user": user, "host": host, ADDRESS_KEY: address})
        for feature in pools
        for user, host, address in site["clients"]
    ]
    return {"digest": digest_configuration(config, options), "decisions": decisions}


json.dump([evaluate(site) for site in json.loads(Path(sys.argv[1]).read_text())], sys.stdout)
