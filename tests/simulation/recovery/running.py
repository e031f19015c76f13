"""Run a history in a world, and report it in its shortest form if it fails."""

import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.simulation.recovery.changing_site import ChangingSite
from tests.simulation.recovery.histories import draw_history, shrink
from tests.simulation.recovery.program import BrokenPromise, Program
from tests.simulation.recovery.virtual_world import VirtualWorld


@contextmanager
def open_program(kind=VirtualWorld, seed=0):
    """Yield a program without clients, at a site without servers, in a world of this kind."""
    with (
        tempfile.TemporaryDirectory(prefix="oracle-") as folder,
        pytest.MonkeyPatch.context() as patch,
        kind(Path(folder), patch.setattr, seed) as world,
        closing(
            Program(ChangingSite(world, Path(folder), patch.setattr), patch.setattr)
        ) as program,
    ):
        yield program


def play(program, steps):
    """Carry out steps. Raises BrokenPromise."""
    for name, *arguments in steps:
        (getattr(program, name, None) or getattr(program.site, name))(*arguments)
        program.advance_dialogs()
        if program.world.faults:
            raise program.world.faults[0]


def find_fault(steps, kind=VirtualWorld, seed=0):
    """Return the promise that a history breaks, or None. Any other error counts as one."""
    try:
        with open_program(kind, seed) as program:
            play(program, steps)
    except BrokenPromise as fault:
        return fault
    except Exception as error:  # noqa: BLE001 - shrunk and reported as any other fault
        fault = BrokenPromise(type(error).__name__, str(error))
        fault.__cause__ = error
        return fault
    return None


def check_seed(seed, kind=VirtualWorld, *, shrinks=True, draw=draw_history):
    """Run the history of a seed. Raises BrokenPromise, with the shrunk history in a note."""
    steps = kind.adapt(draw(seed))
    if (fault := find_fault(steps, kind, seed)) is None:
        return
    faults = [fault]

    def fails_alike(shorter):
        found = find_fault(shorter, kind, seed)
        is_alike = found is not None and found.what == fault.what
        faults.extend([found] * is_alike)
        return is_alike

    steps = shrink(steps, fails_alike) if shrinks else steps
    faults[-1].add_note("\n".join([f"seed {seed}:", *(f"    {step}," for step in steps)]))
    raise faults[-1]
