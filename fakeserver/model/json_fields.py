"""Re-exports the validators in `palserver.model.json_fields` for custom faults."""

from palserver.model.json_fields import *  # noqa: F403
