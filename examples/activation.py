"""The program's side of ``shop.py``: pass this function as ``Product(..., activate=activate)``."""

import httpx

from palclient import ActivationRefused

SHOP = "https://shop.example/activate"


def activate(key: str, computer_id: str, url: str = SHOP) -> str:
    """Return the license for a key. The dialog checks its signature, and installs it."""
    answer = httpx.post(url, json={"key": key, "computer_id": computer_id}, timeout=30)
    # The error page of a proxy or a hotel's Wi-Fi is no JSON, and no refusal of the shop.
    members = answer.json()
    if "refusal" in members:
        raise ActivationRefused(members["refusal"])
    answer.raise_for_status()
    return members["license"]
