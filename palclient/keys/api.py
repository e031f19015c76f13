"""``activate_license`` and ``renew_license``, for applications without the license dialog.

While there is no valid license, ``renew_license`` waits for any renewal that another process has
started. It also retries an unreachable shop at startup, if the last attempt was at least a minute
ago.
"""

from __future__ import annotations

import os
import warnings
from collections.abc import Collection
from functools import lru_cache, partial

from palclient.client.arguments import check_keys, check_license_file
from palclient.client.sources.local.license import explain_damage
from palclient.errors import ActivationRefused, ConfigError, LocalLicenseRefused
from palclient.keys import shop
from palclient.keys.keyring import Keyring
from palclient.messages import logs
from palclient.platforms.clock import monotonic
from palclient.product import Product
from palclient.runtime.background import BackgroundCall
from palclient.runtime.polling import wait_until
from palclient.translation import translate
from palclient.values import quoted

# The process ID, license file and product name of each earlier call of `renew_license`.
_callers: set[tuple[int, str, str]] = set()
# With less time left, an activation request would only be recorded as another failure.
_MIN_REQUEST_TIMEOUT_S = 1.0


def activate_license(
    key: str,
    *,
    product: Product,
    license_file: str | os.PathLike[str],
    publisher_keys: Collection[str],
) -> None:
    """Activate a key with the publisher's shop, and add its license to ``license_file``.

    This is equivalent to entering the key in the license dialog. If the product has ``renews=True``
    or ``deactivate``, the key is stored. Blocks for up to 60 s; a late response is still installed.
    Damaged lines trigger a ``RuntimeWarning``, as with ``install_license``.

    Args:
        key: The license key, as typed or pasted by the user.
        product: The product, whose ``activate`` function is called on a worker thread.
        license_file: As for ``checkout``.
        publisher_keys: As for ``checkout``.

    Raises:
        ActivationRefused: The shop rejected the key, or the key is empty.
        LocalLicenseRefused: The shop's response is not a valid license for this computer.
        ConfigError: An argument is invalid, or the file cannot be written.
        PalError: The shop could not be reached. Each error's ``user_message`` is suitable for end
            users.
    """
    keyring = _open_keyring(product, license_file, publisher_keys)
    if product.activate is None:
        raise ConfigError("activate_license requires a Product with an activate function.")
    unchecked_key: object = key
    if not isinstance(unchecked_key, str):
        raise ConfigError(f"The key must be a str, not {type(unchecked_key).__name__}.")
    key = shop.clean_pasted_text(key)
    if not key:
        raise ActivationRefused(translate(shop.EMPTY_KEY_MESSAGE))
    call = BackgroundCall(partial(keyring.activate, key))
    if not wait_until(lambda: call.is_done, shop.RESPONSE_TIMEOUT_S):
        raise shop.NoLicenseFetched(
            f"The shop did not respond within {shop.RESPONSE_TIMEOUT_S:g} s."
        )
    try:
        _, new_license = call.pop_result()
    except LocalLicenseRefused as refusal:
        refusal.feature = product.name
        raise
    if damage := explain_damage(new_license):
        warnings.warn(damage, RuntimeWarning, stacklevel=2)


def renew_license(
    *, product: Product, license_file: str | os.PathLike[str], publisher_keys: Collection[str]
) -> bool:
    """Renew the product's stored keys that are due, and return whether the license file changed.

    Call it at startup, and then about once a minute. If no key is due, it only reads files.
    Otherwise it blocks for up to 60 s per key. Failures and rejections are logged and stored with
    the key rather than raised. An active lease picks up the new license at ``lease.refresh()``, or
    when its current license expires.

    Without a valid license, this also waits for another process's renewal, within the same limit.
    If the renewal fails, the error of the next ``checkout`` says why.

    Args:
        product: The product, with the same name as at activation. Keys are only renewed if it has
            ``renews=True``.
        license_file: As for ``checkout``.
        publisher_keys: As for ``checkout``.

    Raises:
        ConfigError: An argument is invalid.
    """
    keyring = _open_keyring(product, license_file, publisher_keys)
    if not product.renews:
        logs.write("warning", "%s: renew_license requires a Product with renews=True", product.name)
        return False
    previous_content = keyring.lines.read_content()
    caller = (os.getpid(), os.fspath(license_file), product.name)
    is_starting = caller not in _callers
    _callers.add(caller)
    started_at = monotonic()
    keyring.renew_due(is_starting=is_starting, limit_s=shop.RESPONSE_TIMEOUT_S)
    if keyring.keys:
        deadline = started_at + shop.RESPONSE_TIMEOUT_S * len(keyring.keys)
        _wait_for_concurrent_renewal(keyring, deadline, is_starting=is_starting)
    elif other_products := keyring.list_other_products():
        _warn_about_product_mismatch(
            os.fspath(license_file), product.name, ", ".join(map(quoted, other_products))
        )
    return keyring.lines.read_content() != previous_content


def _wait_for_concurrent_renewal(keyring: Keyring, deadline: float, *, is_starting: bool) -> None:
    """Wait while another process is renewing a license that this process needs."""
    while keyring.is_awaiting_license() and monotonic() < deadline:
        wait_until(lambda: not keyring.is_awaiting_license(), deadline - monotonic())
        # If that process was killed, the key is due again by now.
        limit_s = (deadline - monotonic()) / max(1, len(keyring.keys))
        if limit_s >= _MIN_REQUEST_TIMEOUT_S:
            keyring.renew_due(is_starting=is_starting, limit_s=limit_s)


@lru_cache(maxsize=64)  # warn once, although the application calls every minute
def _warn_about_product_mismatch(license_file: str, product_name: str, other_products: str) -> None:
    """Warn that the stored license keys were activated under a different product name."""
    logs.write(
        "warning",
        "%s: nothing was renewed, because the keys for %s were activated for %s. If the product was"
        " renamed, restore Product.name or activate the key again.",
        product_name,
        license_file,
        other_products,
    )


def _open_keyring(
    product: object, license_file: str | os.PathLike[str], publisher_keys: Collection[str]
) -> Keyring:
    """Validate the arguments, and return the product's keyring. Raises ConfigError."""
    if not isinstance(product, Product):
        raise ConfigError(f"product must be a Product, not {type(product).__name__}.")
    keys = check_keys(publisher_keys)
    path = check_license_file(license_file, keys)
    if path is None:
        raise ConfigError("license_file must be a path, got None.")
    # Fail early, so that an activation is not used up on a license that cannot be saved.
    if "\0" in path or os.path.isdir(path):  # noqa: PTH112 - Path.is_dir may raise
        raise ConfigError(f"license_file must be the path of a file, got {quoted(path)}.")
    return Keyring(product, path, keys)
