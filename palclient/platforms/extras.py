"""Name palclient's optional dependencies in installation hints."""

from __future__ import annotations

from pathlib import Path


def format_requirement(extra: str) -> str:
    """Return the quoted pip argument that adds an extra to this copy of palclient.

    palclient is not on PyPI, so pip could resolve the bare name to an unrelated package. The pin
    uses the version that pip has recorded, which is older than the source's in an updated clone.
    """
    from importlib.metadata import distributions

    installed = next(iter(distributions(name="palclient")), None)
    if installed is None:
        return f'"{Path(__file__).parents[2]}[{extra}]"'
    return f'"palclient[{extra}]=={installed.version}"'
