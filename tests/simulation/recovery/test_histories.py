"""A restart never helps: seeded histories on the virtual clock. See ``__main__.py`` for more."""

import pytest

from tests.simulation.recovery.histories import draw_dialog_history, shrink
from tests.simulation.recovery.running import check_seed

# The histories of these seeds have found faults.
QUICK = (13, 27, 29, 38, 68, 72, 73, 79, 87, 91, 93, 98, 183, 276)
LONG = [seed for seed in range(90) if seed not in QUICK] + [2067, 5131, 5140]


@pytest.mark.parametrize(
    "seed", [*QUICK, *(pytest.param(seed, marks=pytest.mark.long) for seed in LONG)]
)
def test_a_running_program_can_do_what_a_new_one_can(seed):
    check_seed(seed)


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 24))]
)
def test_an_open_dialog_gets_the_license_that_a_new_program_gets(seed):
    check_seed(seed, draw=draw_dialog_history)


def test_a_failure_is_shrunk_to_the_steps_and_arguments_that_it_needs():
    steps = [
        ("wait", 1),
        ("hold", "sync keys named trial", "F"),
        ("stop", 0),
        ("stop", 1),
        ("end",),
    ]

    def fails(shorter):
        return ("stop", 0) in shorter and any("trial" in str(step) for step in shorter)

    assert shrink(steps, fails) == [("hold", "sync keys trial", "F"), ("stop", 0), ("end",)]
