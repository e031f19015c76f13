"""Seeded histories in which an application must recover without a restart. See ``__main__.py``."""

import pytest

from tests.simulation.recovery.histories import generate_dialog_history, shrink
from tests.simulation.recovery.runner import check_random_history

# These seeds have exposed bugs.
REGRESSION_SEEDS = (13, 22, 27, 29, 38, 68, 72, 73, 79, 87, 91, 93, 98, 183, 276)
LONG_SEEDS = [seed for seed in range(50) if seed not in REGRESSION_SEEDS] + [2067, 5131, 5140]


@pytest.mark.parametrize(
    "seed",
    [
        *(
            pytest.param(seed, marks=pytest.mark.long(each_python=True))
            for seed in REGRESSION_SEEDS
        ),
        *(pytest.param(seed, marks=pytest.mark.long) for seed in LONG_SEEDS),
    ],
)
def test_application_needs_no_restart_after_random_site_changes(seed):
    """After random server, DNS and settings changes, it must work as well as a new process."""
    check_random_history(seed)


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 24))]
)
def test_open_dialog_gets_license_once_site_is_repaired(seed):
    """A random fault keeps the dialog open. It must close once a new process would succeed."""
    check_random_history(seed, generate=generate_dialog_history)


def test_shrink_removes_steps_and_options_irrelevant_to_failure():
    steps = [
        ("wait", 1),
        ("hold_lease", "sync keys named trial", "F"),
        ("stop", 0),
        ("stop", 1),
        ("end",),
    ]

    def fails(shorter):
        return ("stop", 0) in shorter and any("trial" in str(step) for step in shorter)

    # The last step always stays, and the "trial" option requires "keys".
    assert shrink(steps, fails) == [("hold_lease", "sync keys trial", "F"), ("stop", 0), ("end",)]
