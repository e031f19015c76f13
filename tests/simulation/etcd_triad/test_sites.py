"""A small sample of the random sites. ``make prove-triad`` runs hundreds."""

import pytest

from tests.simulation.etcd_triad.sites import compare_site

pytestmark = pytest.mark.long


@pytest.mark.parametrize("first_seed", [1, 5, 9])
def test_relaying_serves_more_clients_and_violates_no_property(first_seed):
    sites = [compare_site(seed) for seed in range(first_seed, first_seed + 4)]
    assert [site for site in sites if site.violations] == []
    assert sum(site.rescued for site in sites) > sum(len(site.regressions) for site in sites)
