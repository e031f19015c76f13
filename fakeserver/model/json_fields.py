"""The readers of `palserver.model.json_fields`, which users' faults import from here."""

from palserver.model.json_fields import *  # noqa: F403
