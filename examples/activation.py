"""The client side of ``shop.py``: pass these functions to ``Product``.

Ship ``palclient[tls]`` with the application. It includes truststore, which macOS needs.
"""

import ssl
from urllib.parse import urljoin

import httpx

from palclient import ActivationRefused

SHOP = "https://shop.example/activate"


def activate(key: str, computer_id: str, url: str = SHOP) -> str:
    """Return the license for a key. palclient checks its signature, and installs it."""
    return _ask(url, key, computer_id)["license"]


def deactivate(key: str, computer_id: str, url: str = SHOP) -> None:
    """Free this computer's activation slot. palclient then removes the key and its license."""
    if not _ask(urljoin(url, "deactivate"), key, computer_id).get("deactivated"):
        raise ValueError("The shop has not confirmed the deactivation.")


def _ask(url: str, key: str, computer_id: str) -> dict[str, str]:
    asked = {"key": key, "computer_id": computer_id}
    answer = httpx.post(url, json=asked, timeout=30, verify=_trust_as_the_computer_does())
    # An error page from a proxy or captive portal fails here, so it is not mistaken for a refusal.
    members = answer.json()
    if "refusal" in members:
        raise ActivationRefused(members["refusal"])
    answer.raise_for_status()
    return members


def _trust_as_the_computer_does() -> ssl.SSLContext:
    """Use the system trust store, since httpx's CA bundle lacks corporate TLS inspection CAs."""
    try:
        import truststore
    except ImportError:
        return ssl.create_default_context()
    return truststore.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
