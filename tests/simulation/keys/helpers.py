"""Inspect a simulated subscriber's files, and observe its requests to the shop."""

from itertools import pairwise

from palclient import read_license_file
from palclient.client.sources.local.key_store import read_keys


def installed_lines(subscriber):
    """Return the feature, version and expiry date ("None" if perpetual) of each license line."""
    lines = (
        read_license_file(subscriber.local_license.path).features
        if subscriber.local_license.path.exists()
        else ()
    )
    return sorted((line.name, line.version, str(line.expiry)) for line in lines)


def stored_keys(subscriber):
    return list(read_keys(str(subscriber.local_license.path)))


def request_intervals(subscriber):
    """Return the seconds between consecutive requests to the shop."""
    return [later - earlier for (earlier, _), (later, _) in pairwise(subscriber.shop_requests)]


def call_during_shop_request(due_subscriber, callback):
    original_handler = due_subscriber.shop_handler

    def handler(key):
        callback()
        return original_handler(key)

    due_subscriber.shop_handler = handler
