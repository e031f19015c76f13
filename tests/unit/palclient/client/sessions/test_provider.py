"""Opening a client's session on first use."""

import pytest

from palclient import Client
from palclient.client.connection.config_loader import ConfigLoader


def test_call_when_open_calls_back_once_and_does_not_open_session():
    """Opening the session could block a GUI thread that only observes the client."""
    early_calls = []
    late_calls = []
    with Client("1@a") as client:
        client._provider.call_when_open(early_calls.append)
        assert early_calls == []
        session = client._provider.open()
        client._provider.call_when_open(late_calls.append)
        client._provider.open()
    assert early_calls == late_calls == [session]


@pytest.mark.parametrize("reads_before_switch", [1, 2])
def test_concurrent_first_calls_both_get_configured_servers(monkeypatch, reads_before_switch):
    """A second thread opens the session just after the first has seen that there is no route."""
    routes = {}
    sessions = []
    read_count = 0

    # Imitate the second thread: call open() from within the nth read of ``active_route``.
    def read_route_then_switch_threads(loader):
        nonlocal read_count
        route = routes[loader]
        read_count += 1
        if read_count == reads_before_switch:
            sessions.append(client._provider.open())
        return route

    active_route = property(read_route_then_switch_threads, routes.__setitem__)
    monkeypatch.setattr(ConfigLoader, "active_route", active_route, raising=False)

    with Client("1@a") as client:
        sessions.append(client._provider.open())

    assert [session.has_servers for session in sessions] == [True, True]
