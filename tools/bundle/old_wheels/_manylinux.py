"""With this directory on PYTHONPATH, pip only installs wheels for glibc 2.28 or older (PEP 600).

Otherwise, it prefers the newest wheels that the build machine supports.
"""


def manylinux_compatible(major: int, minor: int, _processor: str) -> bool:
    """Return whether wheels for this version of glibc may be installed."""
    return (major, minor) <= (2, 28)
