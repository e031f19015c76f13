"""The decision to switch servers, for every trigger and every kind of configuration change."""

import pytest

from palclient.client.connection.route import PLACEHOLDER_CONFIG, LicenseServerRoute, RouteKey
from palclient.core.failover.retry import RetryPolicy
from palclient.core.leases.redirect_policy import RedirectAction, RedirectTrigger, decide_redirect
from palclient.formats.servername import parse_servername

STAY = RedirectAction.STAY
REFUSE = RedirectAction.REFUSE_DOWNGRADE
PROBE = RedirectAction.PROBE
SWITCH = RedirectAction.SWITCH


def make_route(host, trusted):
    """Return a route to one server. ``trusted`` is False (no TLS), True (TLS) or a CA file."""
    key = RouteKey(parse_servername(f"27000@{host}"), trusted)
    return LicenseServerRoute(PLACEHOLDER_CONFIG, key, None, RetryPolicy())


PLAIN = make_route("old", trusted=False)
SECURE = make_route("old", trusted=True)
# Each kind of change, as pairs of the current and the configured route.
ROUTES_BY_CHANGE = {
    "nothing": [(PLAIN, PLAIN), (SECURE, SECURE), (PLAIN, None), (SECURE, None)],
    "access key": [
        (PLAIN, PLAIN.with_access_key(PLACEHOLDER_CONFIG)),
        (SECURE, SECURE.with_access_key(PLACEHOLDER_CONFIG)),
    ],
    "address": [
        (PLAIN, make_route("new", trusted=False)),
        (PLAIN, SECURE),
        (SECURE, make_route("new", trusted=True)),
        (SECURE, make_route("old", trusted="/etc/site-ca.pem")),
    ],
    "TLS off": [
        (SECURE, PLAIN),
        (SECURE, make_route("new", trusted=False)),
        (make_route("old", trusted="/etc/site-ca.pem"), PLAIN),
    ],
}
# The action for each kind of change, in the order of ROUTES_BY_CHANGE.
EXPECTED_ACTIONS = {
    RedirectTrigger.FAILURE: (STAY, PROBE, PROBE, REFUSE),
    RedirectTrigger.DEFAULT_CLIENT_FAILURE: (STAY, PROBE, PROBE, SWITCH),
    RedirectTrigger.NO_MASTER: (STAY, STAY, SWITCH, REFUSE),
    RedirectTrigger.LOCAL_CLAIM: (STAY, SWITCH, SWITCH, REFUSE),
    RedirectTrigger.REFRESH: (STAY, PROBE, PROBE, PROBE),
    RedirectTrigger.LOCAL_REFRESH: (STAY, SWITCH, SWITCH, SWITCH),
}


@pytest.mark.parametrize("change", ROUTES_BY_CHANGE)
@pytest.mark.parametrize("trigger", RedirectTrigger)
def test_redirect_action_depends_on_trigger_and_config_change(trigger, change):
    """When its settings change, a client stays, probes the new servers, switches or refuses."""
    expected = dict(zip(ROUTES_BY_CHANGE, EXPECTED_ACTIONS[trigger], strict=True))[change]

    # Each ``routes`` is a pair: the route in use, and the newly configured one.
    actions = {decide_redirect(*routes, trigger) for routes in ROUTES_BY_CHANGE[change]}

    assert actions == {expected}
