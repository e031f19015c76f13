"""With this folder on PYTHONPATH, pip takes only wheels that run with glibc 2.28 (PEP 600).

Otherwise it prefers the newest that the building machine can run.
"""


def manylinux_compatible(major: int, minor: int, _processor: str) -> bool:
    """Return whether wheels for this version of glibc may be installed."""
    return (major, minor) <= (2, 28)
