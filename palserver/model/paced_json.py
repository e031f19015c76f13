"""Encode and decode large JSON documents with checkpoints.

The ``json`` module would hold the interpreter lock for the whole document, even in a thread.
"""

from __future__ import annotations

import json
from typing import Any

from palclient.text.pacing import CHECKPOINT, paced

ITEMS_PER_CHUNK = 100


def encode_json(value: object) -> str:
    """Return the same text as ``json.dumps``."""
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        fields = [f"{json.dumps(key)}: {encode_json(item)}" for key, item in paced(value.items())]
        return f"{{{', '.join(fields)}}}"
    if isinstance(value, list):
        starts = paced(range(0, len(value), ITEMS_PER_CHUNK))
        chunks = [json.dumps(value[start : start + ITEMS_PER_CHUNK])[1:-1] for start in starts]
        return f"[{', '.join(chunks)}]"
    return json.dumps(value)


def decode_json(content: bytes) -> Any:
    """Return the same value as ``json.loads``.

    There is a checkpoint after each object and float, and so in every event and usage row.
    """
    checkpoint = CHECKPOINT.get()

    def pace(value: object) -> object:
        if checkpoint:
            checkpoint()
        return value

    return json.loads(content, object_hook=pace, parse_float=lambda text: pace(float(text)))
