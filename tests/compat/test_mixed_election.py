"""The master changes at most once when two releases disagree about a missed update.

By default, one round runs with the latest release as the secondary. The outcome can depend on a
race, so set ELECTION_ROUNDS=10 to run ten rounds with it in each role.
"""

import os
import time

import pytest

from palserver.model.roles import ROLES
from palserver.triad.election.elector import HEAD_START_S
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    FEATURES,
    install_version,
    run_installed_palserver,
    versioned_triad,
)
from tests.support.releases import CURRENT_SOURCE, LATEST_RELEASE, release_source

ROUNDS = int(os.environ.get("ELECTION_ROUNDS", "1"))
OLD_ROLES = ROLES if ROUNDS > 1 else ["secondary"]

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(200 + 60 * ROUNDS)]


def get_options_path(triad, node):
    return node.directory / f"{triad.vendor}.opt"


def exclude_user(triad, user, nodes):
    for node in nodes:
        get_options_path(triad, node).write_text(f"EXCLUDE F USER {user}\n")


def reread(node):
    """Reread on the running servers. The exit code is an error while one is stopped."""
    result = run_installed_palserver(node, "reread", "--state-dir", node.state_dir)
    assert "Applied on" in result.stdout + result.stderr, result.stderr


def wait_until_master(node):
    def is_master():
        return node.try_status().get("state") == "master"

    wait_until(is_master, f"the {node.role} is master", TRIAD_TIMEOUT_S)


@pytest.mark.parametrize("old_role", OLD_ROLES)
def test_master_changes_at_most_once_after_primary_misses_update(old_role, tmp_path):
    """The two releases detect a missed update in ways that each need two servers of their own."""
    with versioned_triad(tmp_path, CURRENT_SOURCE) as triad:
        primary, secondary, tertiary = triad.nodes
        install_version(release_source(LATEST_RELEASE), triad.nodes[ROLES.index(old_role)])
        triad.write_license("PRIMARY_IS_MASTER", **FEATURES)
        exclude_user(triad, "nobody", triad.nodes)
        triad.start()
        held_id = triad.checkout().body["id"]

        for number in range(ROUNDS):
            leaver = f"leaver{number}"
            wait_until_master(primary)
            primary.stop()
            wait_until_master(secondary)
            exclude_user(triad, leaver, [secondary, tertiary])
            reread(secondary)
            term = secondary.status()["term"]

            triad.start(primary)
            # If both candidates waited for each other, the next election would take this long.
            time.sleep(HEAD_START_S + 1)
            wait_until_master(primary)
            assert primary.status()["term"] == term + 1

            exclude_user(triad, leaver, [primary])
            reread(primary)
            wait_until_master(primary)
            assert primary.status()["term"] == term + 1
            assert triad.checkout(user=leaver).status == 403
            assert triad.renews(held_id)
