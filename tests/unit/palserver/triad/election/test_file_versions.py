"""Which copies of the licenses count as one version."""

import pytest

from palserver.model.entitlements import EntitlementIndex
from palserver.model.timing import DAY_S
from palserver.triad.election.file_versions import update_versions
from tests.support.simulated.election import cluster_state, server_info


@pytest.mark.parametrize("skew_days, current", [(0, ["a", "b"]), (400, [])])
def test_different_texts_are_one_version_only_if_their_grants_can_be_compared(skew_days, current):
    """Otherwise, a wrong clock could make a license without a waiting renewal current for good."""
    servers = [
        server_info(
            name,
            digests="1 2 3",
            license_digest=name,
            entitlements=EntitlementIndex().summarize(days * DAY_S),
        )
        for name, days in (("a", 0), ("b", skew_days))
    ]
    history = update_versions(cluster_state(*servers)).histories["licenses"]
    assert list(history.current) == current
