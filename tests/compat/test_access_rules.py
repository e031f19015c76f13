"""Options files that the latest release already understood keep their meaning and their digest."""

import json
import random

import pytest

from tests.support.releases import CURRENT_SOURCE, LATEST_RELEASE, release_source

pytestmark = pytest.mark.long

LICENSE = """SERVER lic1 ANY 27000
VENDOR acme
INCREMENT CAD acme 1.0 permanent 5 asset_info=1
INCREMENT CAD acme 2.0 permanent 5
FEATURE Sim acme 1.0 permanent 5
PACKAGE Pack acme 1.0 COMPONENTS="Sim mesh"
FEATURE Pack acme 1.0 permanent 5
PACKAGE Suite acme 1.0 COMPONENTS="mesh post" OPTIONS=SUITE
FEATURE Suite acme 1.0 permanent 5
"""
FEATURES = "CAD", "Sim", "Pack", "Suite", "mesh", "post", "Elsewhere"
USERS = "ann", "Bob", "CY", "o'neil", "FIRM\\di", "ed@firm.example"
HOSTS = "lab1", "lab2.uni.example", "KIOSK", "pc-7"
ADDRESSES = "10.0.0.1", "10.1.0.7", "fd12::9"
NAMES = {
    "USER": (*USERS, "*", "an*", "B*"),
    "HOST": (*HOSTS, *ADDRESSES, "*", "lab*", "*.uni.example"),
    "DISPLAY": HOSTS,
    "INTERNET": (*ADDRESSES, "10.0.*.*", "fd12:*"),
    "GROUP": ("g1", "g2"),
    "HOST_GROUP": ("h1",),
}
KEYWORDS = "INCLUDE", "EXCLUDE", "INCLUDE_BORROW", "EXCLUDE_BORROW", "MAX 2", "RESERVE 1"
SETTINGS = "", "GROUPCASEINSENSITIVE ON", "GROUPCASEINSENSITIVE OFF", "FQDN_MATCHING EXACT"


def make_site(seed):
    """Return random rules with plain names and ``*``, and one spelling of each name."""
    rng = random.Random(seed)
    lines = [f"GROUP {name} {' '.join(rng.sample(NAMES['USER'], 2))}" for name in NAMES["GROUP"]]
    lines += [f"HOST_GROUP h1 {' '.join(rng.sample(NAMES['HOST'], 2))}", rng.choice(SETTINGS)]
    for _ in range(rng.randint(1, 10)):
        kind = rng.choice(list(NAMES))
        target = f"{kind} {rng.choice(NAMES[kind])}"
        feature = rng.choice(FEATURES)
        rules = [f"{keyword} {feature} {target}" for keyword in KEYWORDS]
        rules += [f"INCLUDEALL {target}", f"EXCLUDEALL {target}", f"MAX 1 {feature} USER ALL_USERS"]
        lines.append(rng.choice(rules))
    clients = [(user, rng.choice(HOSTS), rng.choice(ADDRESSES)) for user in USERS]
    return {"license": LICENSE, "options": "\n".join(lines), "clients": clients}


def evaluate_on_both_releases(sites, tmp_path):
    path = tmp_path / "sites.json"
    path.write_text(json.dumps(sites))
    sources = release_source(LATEST_RELEASE), CURRENT_SOURCE
    return [json.loads(source.run("apply_access_rules", path)) for source in sources]


def test_plain_rules_treat_clients_as_latest_release_does(tmp_path):
    sites = [make_site(seed) for seed in range(120)]
    for site, old, new in zip(sites, *evaluate_on_both_releases(sites, tmp_path), strict=True):
        assert new == old, site["options"]


def test_expanded_forms_keep_their_digest(tmp_path):
    """Otherwise, a triad would report different files during a rolling upgrade."""
    options = (
        "INCLUDE cad:asset_info=1 USER Ann,bob # the lab\nEXCLUDE CAD HOST 10.0.0.0/8\n"
        "GROUP g 'ann' FIRM\\kit # and #4711\nHOST_GROUP h .lab.example lab-??\nnolog out\n"
    )
    sites = [
        {"license": LICENSE, "options": options + setting, "clients": []} for setting in SETTINGS
    ]
    old, new = evaluate_on_both_releases(sites, tmp_path)
    assert new == old
