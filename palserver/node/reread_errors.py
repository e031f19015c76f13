"""The failures of a reread that callers treat differently. Commands see only their base classes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from palclient.errors import ConfigError, PalError


class ForceRequiredError(ConfigError):
    """The files are usable, but have problems that were not overridden."""


class PartialRereadError(PalError):
    """Only some servers of a triad have reread their files. ``result`` has the details."""

    result: Mapping[str, Any]


class PartialRejectionError(PartialRereadError, ConfigError):
    """A partial reread in which a server rejected its files, which has its own exit code."""
