"""Find the FLEXnet settings that take precedence over SERVERNAME on this computer (I5)."""

from __future__ import annotations

import re
from typing import NamedTuple

from palclient.config.environment import Environment, get_environment


class Outranking(NamedTuple):
    """A setting that takes precedence over any INI file in FLEXnet applications (I5).

    ``place`` is ``environment`` or ``registry``.
    """

    name: str
    value: str
    place: str


def find_outranking(*, environment: Environment | None = None) -> tuple[Outranking, ...]:
    """Return the settings that override the INI file in FLEXnet programs.

    These are ``LM_LICENSE_FILE``, other ``*_LICENSE_FILE`` environment variables, and registry
    values. Each is returned as an `Outranking` record with its name, value and location. palclient
    itself ignores them.
    """
    environment = environment or get_environment()
    from_environment = [
        Outranking(name=name, value=value, place="environment")
        for name, value in sorted(environment.environ.items())
        if re.fullmatch(r"(?i)\w+_LICENSE_FILE", name)
    ]
    from_registry = [
        Outranking(name=name, value=value, place="registry")
        for name, value in sorted(environment.registry())
    ]
    return (*from_environment, *from_registry)
