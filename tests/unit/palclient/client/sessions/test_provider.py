"""Observing a client must not open its session, because that would block a GUI thread."""

from palclient import Client


def test_call_when_open_calls_back_once_and_does_not_open_session():
    early_calls = []
    late_calls = []
    with Client("1@a") as client:
        client._provider.call_when_open(early_calls.append)
        assert early_calls == []
        session = client._provider.open()
        client._provider.call_when_open(late_calls.append)
        client._provider.open()
    assert early_calls == late_calls == [session]
