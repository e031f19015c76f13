"""Skip the tests of frameworks that are not installed; ``make test-clusters`` installs them."""

from __future__ import annotations

from importlib.util import find_spec

REQUIRED_PACKAGES = {
    "test_dask.py": "distributed",
    "test_pools.py": "joblib",
    "test_ray.py": "ray",
    "test_services.py": "celery",
    # Slurm is not a Python package. Its tests are slow, so limit them to `make test-clusters`.
    "test_slurm.py": "distributed",
}
collect_ignore = [name for name, package in REQUIRED_PACKAGES.items() if find_spec(package) is None]
