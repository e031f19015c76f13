"""Check with real servers, sockets and TLS that an application never needs a restart."""

import pytest

from tests.simulation.recovery.process_backend import SubprocessServerBackend
from tests.simulation.recovery.runner import check_random_history, open_application, run_steps
from tests.support import systems

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.timeout(600),
    systems.needs_linux("many addresses of loopback"),
]


def test_application_recovers_from_dns_tls_and_proxy_changes():
    """Each change invalidates a connection or TLS session that the client might keep using.

    After each group of changes, the running application must work as well as a fresh one.
    """
    # Each step is a method name and its arguments. Servers, keys and proxies are numbered, and True
    # also updates the clients' settings. The argument of check_recovery is a random seed.
    steps = [
        # Hold a seat on server 0 with a sync client, and another with an async client.
        ("redirect", "site", 0),
        ("hold_lease", "sync keys", "F"),
        ("hold_lease", "async named", "M"),
        # The server restarts while its name resolves to a web server. Then DNS is fixed.
        ("point_dns", 0, "web"),
        ("start", 0),
        ("wait", 50),
        ("point_dns", 0, 0),
        ("check_recovery", 0),
        # The site adopts TLS, an access key and a proxy, and updates the clients' settings.
        ("set_certificate", 0, "a", True),
        ("require_access_key", 0, 1, True),
        ("set_proxy", 0, True),
        ("check_recovery", 1),
        # The server's certificate is replaced with one from another CA.
        ("set_certificate", 0, "b", True),
        ("check_recovery", 2),
    ]
    with open_application(SubprocessServerBackend) as app:
        run_steps(app, steps)


@pytest.mark.parametrize("seed", range(3))
def test_application_needs_no_restart_after_random_changes(seed):
    """After random server and network changes, it must work as well as a fresh process."""
    check_random_history(seed, SubprocessServerBackend, shrinks=False)
