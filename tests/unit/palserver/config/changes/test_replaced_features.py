"""If a change removes a rule's feature, each feature that it adds needs the same rule."""

import os
import random
import re
from typing import NamedTuple

import pytest

from tests.support.simulated.renewal_site import RenewalSite

NAMES = ["CAD", "CAD2", "CAM", "ACME_CAD", "DESIGNER", "MESH"]
KEYWORDS = ["INCLUDE", "EXCLUDE", "EXCLUDE_BORROW", "MAX 1"]
OLD = "1.0 1-apr-2030 2"
NEW = "1.0 1-apr-2031 2"
EXPIRED = "1.0 1-jan-2030 2"
DAYS = [0, 30, 32, 35]  # The old lines expire after 31.
SUPERSEDE = f'ISSUED=1-mar-2030 SUPERSEDE="{" ".join(NAMES)} BUNDLE PLOT"'
LAYOUTS = {"overwrite": "", "supersede": SUPERSEDE, "wait": f"{SUPERSEDE} START=1-may-2030"}
SEEDS = range(int(os.environ.get("SEEDS", "25")))


class Rule(NamedTuple):
    """A line of the options file."""

    keyword: str
    feature: str
    user: str


class Change(NamedTuple):
    """The features before and after a change, and the rules, which stay the same.

    ``trials`` are further features of the old license, which expired long ago.
    """

    old: list[str]
    new: list[str]
    rules: list[Rule]
    trials: list[str]
    leavers: list[str]  # Each has an EXCLUDEALL.

    def list_lost_rules(self):
        """The model: return the rules that an added feature lacks, by line number."""

        def has_rule(feature, rule):
            has_list = any(x.keyword == "INCLUDE" and x.feature == feature for x in self.rules)
            is_repeated = rule._replace(feature=feature) in self.rules
            has_left = rule.keyword == "EXCLUDE" and rule.user in self.leavers
            return is_repeated or has_left or (rule.keyword == "INCLUDE" and has_list)

        added = set(self.new) - set(self.old)
        return {
            number: rule
            for number, rule in enumerate(self.rules, 1)
            if rule.feature in set(self.old) - set(self.new)
            and not all(has_rule(feature, rule) for feature in added)
        }


def make_change(rng):
    old = rng.sample(NAMES, rng.randint(1, 3))
    new = rng.sample(NAMES, rng.randint(1, 3))
    users = ["ann", "eve"]
    rules = [Rule(rng.choice(KEYWORDS), rng.choice(old), rng.choice(users)) for _ in range(2)]
    for rule in list(rules):
        for feature in rng.sample(NAMES, rng.choice([0, 3, 6])):
            user = rng.choice([rule.user, rule.user, *users])
            rules.append(Rule(rule.keyword, feature, user))
    rules = list(dict.fromkeys(rules))[:10]
    trials = [name for name in new if name not in old and rng.random() < 0.5]
    return Change(old, new, rules, trials, rng.sample(users, rng.randint(0, 1)))


def start_with_change(site, rng, days, layout):
    """Start on a random license and rules, and copy another license after ``days``.

    PLOT is renewed each time, so that an automatic renewal is due.
    """
    change = make_change(rng)
    qualifier = rng.choice(["", ":VERSION=1.0"])
    lines = (f"{x.keyword} {x.feature}{qualifier} USER {x.user}\n" for x in change.rules)
    leavers = (f"EXCLUDEALL USER {user}\n" for user in change.leavers)
    site.options.write_text("".join([*lines, *leavers]))
    lines = [f"FEATURE {name} {OLD}" for name in [*change.old, "PLOT"]]
    if rng.random() < 0.3:
        lines[0] = f"FEATURE BUNDLE {OLD}"
        lines.append(f'PACKAGE BUNDLE COMPONENTS="{change.old[0]}"')
    site.start_with(*lines, *(f"FEATURE {name} {EXPIRED}" for name in change.trials))
    site.pass_days(days)
    site.restart()
    lines = (f"FEATURE {name} {NEW} {LAYOUTS[layout]}" for name in [*change.new, "PLOT"])
    site.write("old" if layout == "overwrite" else "new", *lines)
    return change


@pytest.fixture
def site(tmp_path):
    with RenewalSite(tmp_path) as site:
        yield site


@pytest.mark.parametrize("seed", SEEDS)
def test_reread_rejects_same_rules_as_model(site, seed):
    rng = random.Random(seed)
    change = start_with_change(site, rng, rng.choice(DAYS), rng.choice(list(LAYOUTS)))
    problems = " ".join(site.run(site.admin.reread(preview=True))["problems"])
    numbers = set(map(int, re.findall(r"rule in line (\d+)", problems)))
    assert numbers == set(change.list_lost_rules()), change


@pytest.mark.parametrize("seed", SEEDS)
def test_automatic_renewal_waits_when_model_loses_access_rule(site, seed):
    rng = random.Random(seed)
    days = rng.choice(DAYS)
    change = start_with_change(site, rng, days, rng.choice(["overwrite", "supersede"]))
    must_wait = any(rule.keyword != "MAX 1" for rule in change.list_lost_rules().values())
    site.settle()
    if days <= 30:
        assert ("will wait" in " ".join(site.warnings("files"))) is must_wait, change
    site.pass_days(32)
    site.settle()
    assert ("would have no effect" in site.explain_wait()) is must_wait, change
    assert (site.count("PLOT") == 0) is must_wait, (change, site.explain_wait())


def start_with_cad(site, rule="EXCLUDE CAD USER eve"):
    site.options.write_text(f"{rule}\n")
    site.write("mesh", "FEATURE MESH 1.0 1-may-2030 2")
    site.start_with(f"FEATURE CAD {OLD}", "FEATURE PLOT 1.0 20-mar-2030 2")


def replace_cad(site, *names):
    site.write("old", *(f"FEATURE {name} {NEW}" for name in [*names, "PLOT"]))
    site.settle()


def list_problems(site):
    return site.run(site.admin.reread(preview=True))["problems"]


def test_problem_names_each_new_feature_that_lacks_rule(site):
    start_with_cad(site, "EXCLUDE CAD USER eve\nEXCLUDE DRAW USER eve")
    replace_cad(site, "DRAW", "MODEL", "VIEW")
    (problem,) = list_problems(site)
    assert problem.startswith("The EXCLUDE rule in line 1 of")
    assert problem.endswith("the same rule for the new features MODEL, VIEW, or remove it.")


@pytest.mark.parametrize(
    "cad_expiry, designer_expiry, is_added",
    [
        ("permanent", "1-jan-2030", True),
        ("28-feb-2030", "1-jan-2030", True),
        ("permanent", "21-feb-2030", True),
        ("permanent", "22-feb-2030", False),
        ("permanent", "28-feb-2030", False),
        ("28-feb-2030", "28-feb-2030", False),
        ("27-feb-2030", "25-feb-2030", False),
        ("1-jan-2030", "1-jan-2030", False),
        ("1-jan-2030", "1-feb-2030", False),
    ],
)
def test_feature_is_added_if_it_had_long_expired(site, cad_expiry, designer_expiry, is_added):
    site.options.write_text("EXCLUDE CAD USER eve\n")
    site.start_with(f"FEATURE CAD 1.0 {cad_expiry} 2", f"FEATURE DESIGNER 1.0 {designer_expiry} 2")
    site.write("old", f"FEATURE DESIGNER {NEW}")
    assert bool(list_problems(site)) is is_added
    site.settle()
    assert (site.count("DESIGNER") == 0) is is_added


def test_new_feature_that_has_expired_needs_no_rule(site):
    start_with_cad(site)
    site.write("old", f"FEATURE PLOT {NEW}", f"FEATURE VIEW {EXPIRED}")
    assert list_problems(site) == []


@pytest.mark.parametrize(
    "terms, qualifier", [("", ""), ("USER_BASED", ""), ("USER_BASED", ":USER_BASED=ANY")]
)
@pytest.mark.parametrize(
    "other_rule, is_problem",
    [("", True), ("INCLUDEALL USER ann", True), ("INCLUDE DES:USER_BASED=ANY USER bob", False)],
)
def test_named_successor_needs_include(site, terms, qualifier, other_rule, is_problem):
    site.options.write_text(f"INCLUDE CAD{qualifier} USER ann\n{other_rule}\n")
    site.start_with(f"FEATURE CAD {OLD} {terms}")
    site.write("old", f"FEATURE DES {NEW} USER_BASED")
    assert bool(list_problems(site)) is is_problem


@pytest.mark.parametrize(
    "target, waits", [("USER eve", False), ("USER bob", True), ("HOST eve", True)]
)
def test_excludeall_repeats_exclude_with_same_type_and_name(site, target, waits):
    start_with_cad(site, f"EXCLUDE CAD USER eve\nEXCLUDEALL {target}")
    replace_cad(site, "DESIGNER")
    assert bool(list_problems(site)) is waits
    site.pass_days(20)
    assert (site.count("PLOT") == 0) is waits


def test_warning_omits_automatic_renewal_if_it_is_off(site):
    start_with_cad(site, "EXCLUDE CAD USER eve\nAUTOMATIC_REREAD OFF")
    replace_cad(site, "DESIGNER")
    (warning,) = site.warnings("files")
    assert "would lose CAD" in warning
    assert "will wait" not in warning


def test_feature_that_is_not_served_needs_no_rule(site):
    start_with_cad(site)
    site.write("old", f"FEATURE PLOT {NEW}", f"FEATURE VIEW {NEW} PLATFORMS=x64_n6")
    assert list_problems(site) == []


def test_rule_follows_feature_that_is_replaced_before_its_start(site):
    site.options.write_text("EXCLUDE CAD USER eve\n")
    site.write("next", f"FEATURE CAD {NEW} {LAYOUTS['wait']}")
    site.start_with(f"FEATURE PLOT {OLD}")
    site.write("next", f"FEATURE DESIGNER {NEW} {LAYOUTS['wait']}")
    (problem,) = list_problems(site)
    assert "the new feature DESIGNER," in problem


def test_rule_may_precede_feature_line_of_its_package(site):
    site.start_with(f"FEATURE CAD {OLD}", 'PACKAGE BUNDLE COMPONENTS="CAD2"')
    site.options.write_text("EXCLUDE CAD2 USER eve\n")
    assert list_problems(site) == []


def test_warning_names_licenses_that_expire_while_renewal_waits(site):
    """The new files do not change MESH, so its expiry has another cause."""
    start_with_cad(site)
    replace_cad(site, "DESIGNER")
    (warning,) = site.warnings("files")
    assert "An automatic renewal will wait" in warning
    assert "Licenses will expire: PLOT on 2030-03-20, CAD on 2030-04-01. " in warning
    assert "eve" not in warning


def test_warning_omits_license_whose_renewal_is_installed(site):
    site.write("next", f"FEATURE PLOT {NEW} START=21-mar-2030")
    start_with_cad(site)
    site.write("old", f"FEATURE DESIGNER {NEW}", "FEATURE PLOT 1.0 permanent 2")
    site.settle()
    assert "Licenses will expire: CAD on 2030-04-01. " in site.warnings("files")[0]


@pytest.mark.parametrize("successor", ["DESIGNER", "CAD"])
def test_warning_lasts_until_corrected_rule_is_reread(site, successor):
    """An automatic renewal does not read the options file."""
    start_with_cad(site, "EXCLUDE CAD:VERSION=1.0 USER eve")
    site.options.write_text(f"EXCLUDE {successor} USER eve\n")
    site.write("old", f"FEATURE {successor} 2.0 permanent 2", f"FEATURE PLOT {NEW}")
    site.settle()
    (warning,) = site.warnings("files")
    assert "An automatic renewal will wait" in warning
    site.run(site.admin.reread())
    assert site.warnings("files") == []


def test_warning_covers_rule_for_kept_line(site):
    start_with_cad(site)
    site.write("old", "FEATURE PLOT 1.0 30-mar-2030 2")
    site.pass_days(20)
    replace_cad(site, "DESIGNER")
    assert "will expire: PLOT on 2030-03-30, CAD on" in site.warnings("files")[-1]


def test_mistake_in_edited_options_does_not_hold_up_renewal(site):
    start_with_cad(site)
    site.options.write_text("EXCLUDE CDA USER eve\n")
    replace_cad(site, "CAD")
    (warning,) = site.warnings("files")
    assert "would have no effect" in warning
    assert "will wait" not in warning


@pytest.mark.parametrize(
    "added, repeated, is_lost",
    [(["DESIGNER"], "", True), (["DESIGNER"], "TIMEOUT DESIGNER 900", False), ([], "", False)],
)
def test_renewal_that_replaces_feature_warns_of_other_rule(site, added, repeated, is_lost):
    start_with_cad(site, f"TIMEOUT CAD 900\n{repeated}")
    replace_cad(site, *added)
    site.pass_days(40)
    assert site.count("PLOT") == 2
    assert ("TIMEOUT CAD (line 1)" in " ".join(site.warnings("options"))) is is_lost
