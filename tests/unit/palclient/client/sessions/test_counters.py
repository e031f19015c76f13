"""The statistics behind ``Client.counters``."""

from palclient.client.sessions.counters import CounterSet


def test_time_spent_accumulates_over_calls():
    counters = CounterSet()
    counters.add(spent_s=1.0)
    counters.add(spent_s=2.0)
    assert counters.spent_s == 3.0
