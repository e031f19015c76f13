"""The fake triad's own requests bypass the HTTP mocks of the test that uses it."""

import http.client
from unittest.mock import Mock

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S

pytestmark = pytest.mark.real


@pytest.mark.parametrize("tls", [False, True])
def test_requests_bypass_mocked_http_client(monkeypatch, tls):
    intercept = Mock(side_effect=AssertionError("The mock has intercepted a request."))
    # pook replaces a method, and vcrpy replaces the classes.
    monkeypatch.setattr(http.client.HTTPConnection, "request", intercept)
    monkeypatch.setattr(http.client, "HTTPConnection", intercept)
    monkeypatch.setattr(http.client, "HTTPSConnection", intercept)
    with FakeTriad({"X": 2}, tls=tls, access_key="sesame", heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert triad.usage()["features"][0]["total"] == 2
        # This route needs the access key.
        assert master.get("/v1/usage", timeout=WAIT_TIMEOUT_S)["features"][0]["total"] == 2


@pytest.mark.parametrize("path", ["/v1/status x", "/v1/status\r\nX:y", "/v1/é"])
def test_get_returns_none_for_invalid_path(path):
    with FakeTriad(in_process=True, start=["primary"]) as triad:
        assert triad.primary.get(path) is None
