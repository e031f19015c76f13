"""Run a history on a backend, and report its shortest form if it fails."""

import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.simulation.recovery.application import ClientApplicationDriver, InvariantViolation
from tests.simulation.recovery.changing_site import ReconfigurableDeployment
from tests.simulation.recovery.histories import generate_history, shrink
from tests.simulation.recovery.simulated_backend import SimulatedServerBackend


@contextmanager
def open_application(backend_class=SimulatedServerBackend, seed=0):
    """Yield an application without clients, at a site where no server is running yet."""
    with (
        tempfile.TemporaryDirectory(prefix="oracle-") as directory,
        pytest.MonkeyPatch.context() as patch,
        backend_class(Path(directory), patch.setattr, seed) as backend,
        closing(
            ClientApplicationDriver(
                ReconfigurableDeployment(backend, Path(directory), patch.setattr), patch.setattr
            )
        ) as app,
    ):
        yield app


def run_steps(app, steps):
    """Call each step's method on the application or its site, and raise any violation."""
    for name, *arguments in steps:
        (getattr(app, name, None) or getattr(app.site, name))(*arguments)
        app.advance_dialogs()
        if app.backend.violations:
            raise app.backend.violations[0]


def find_violation(steps, backend_class=SimulatedServerBackend, seed=0):
    """Run a history, and return its violation or None. Unexpected errors count as violations."""
    try:
        with open_application(backend_class, seed) as app:
            run_steps(app, steps)
    except InvariantViolation as violation:
        return violation
    except Exception as error:  # noqa: BLE001 - shrunk and reported like any other violation
        violation = InvariantViolation(type(error).__name__, str(error))
        violation.__cause__ = error
        return violation
    return None


def check_random_history(
    seed, backend_class=SimulatedServerBackend, *, shrinks=True, generate=generate_history
):
    """Run a seed's history. Raise any violation, with the shrunk history in a note."""
    steps = backend_class.adapt_history(generate(seed))
    if (violation := find_violation(steps, backend_class, seed)) is None:
        return
    violations = [violation]

    def fails_same_check(shorter):
        candidate = find_violation(shorter, backend_class, seed)
        if candidate is None or candidate.check_name != violation.check_name:
            return False
        violations.append(candidate)
        return True

    steps = shrink(steps, fails_same_check) if shrinks else steps
    violations[-1].add_note("\n".join([f"seed {seed}:", *(f"    {step}," for step in steps)]))
    raise violations[-1]
