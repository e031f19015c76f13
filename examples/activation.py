"""The client side of ``shop.py``: pass these functions to ``Product``.

Ship palclient's ``tls`` extra with the application. It includes truststore, which macOS needs.
"""

import ssl
from urllib.parse import urljoin

import httpx

from palclient import ActivationRefused

SHOP = "https://shop.example/activate"


def activate(key: str, computer_id: str, url: str = SHOP) -> str:
    """Return the license for a key. palclient checks its signature, and installs it."""
    return _post_to_shop(url, key, computer_id)["license"]


def deactivate(key: str, computer_id: str, url: str = SHOP) -> None:
    """Free this computer's activation slot. palclient then removes the key and its license."""
    if not _post_to_shop(urljoin(url, "deactivate"), key, computer_id).get("deactivated"):
        raise ValueError("The shop did not confirm the deactivation.")


def _post_to_shop(url: str, key: str, computer_id: str) -> dict[str, str]:
    """Send a key and computer ID to the shop. Raises ActivationRefused if it refuses."""
    payload = {"key": key, "computer_id": computer_id}
    response = httpx.post(url, json=payload, timeout=30, verify=_create_ssl_context())
    # An error page from a proxy or captive portal fails here, so it is not mistaken for a refusal.
    body = response.json()
    if "refusal" in body:
        raise ActivationRefused(body["refusal"])
    response.raise_for_status()
    return body


def _create_ssl_context() -> ssl.SSLContext:
    """Use the system trust store, since httpx's CA bundle lacks corporate TLS inspection CAs."""
    try:
        import truststore
    except ImportError:
        # ssl.create_default_context() fails with some virus scanners and inspection gateways.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_default_certs()
        return context
    return truststore.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
