"""Leave out the tests of engines that are not installed; ``make test-clusters`` installs them."""

from __future__ import annotations

from importlib.util import find_spec

ENGINES = {
    "test_dask.py": "distributed",
    "test_pools.py": "joblib",
    "test_ray.py": "ray",
    "test_services.py": "celery",
    # Slurm is no package of Python. It takes a while, so that only `make test-clusters` runs it.
    "test_slurm.py": "distributed",
}
collect_ignore = [name for name, package in ENGINES.items() if find_spec(package) is None]
