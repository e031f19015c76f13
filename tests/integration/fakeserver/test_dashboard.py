"""The server side of the fake triad's dashboard: its HTML, event stream and holder list.

``tests/system/browser`` opens it in a browser. See docs/reference/fault-injection.md.
"""

from __future__ import annotations

import http.client
import json
import re
import socket
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from typing import Any

import pytest

from fakeserver import Control, FakeTriad
from fakeserver.faults.behavior import Behavior
from fakeserver.faults.catalog import FAULTS
from fakeserver.faults.settings import Seconds
from fakeserver.page.snapshot import HOLDERS_PER_PAGE
from fakeserver.page.updates import MAX_STREAMS, MAX_UNSENT_MESSAGES, EventStream
from fakeserver.runtime.clock import now_s
from palclient import Client
from palclient.models import Holder
from tests.support import probing
from tests.support.probing import WAIT_TIMEOUT_S, request_control, wait_for
from tests.support.processes.children import FAST_HEARTBEAT_S

pytestmark = pytest.mark.real

FEATURES = {"FIRST": 3, "a/b <i>&": 2 * HOLDERS_PER_PAGE + 10}
HTML_USER_NAME = '<img src=x onerror="alert(1)">'


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share one triad among all tests of this module."""
    with FakeTriad(
        features=FEATURES, in_process=True, ttl_s=60.0, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def control(triad: FakeTriad) -> Iterator[Control]:
    """Serve the control API, and reset the triad afterwards."""
    with Control(triad) as control:
        yield control
    triad.reset()


def open_event_stream(control: Control) -> http.client.HTTPResponse:
    """Subscribe to the dashboard's server-sent events. Closing the response disconnects."""
    connection = http.client.HTTPConnection("127.0.0.1", control.port, timeout=WAIT_TIMEOUT_S)
    connection.request("GET", "/control/events")
    return connection.getresponse()


class DashboardClient:
    """Reads the event stream like an open dashboard, and tracks its state and timeline."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self._lines = iter(response)
        self.state: dict[str, Any] = {}
        self.entries: list[dict[str, Any]] = []

    def wait_for(self, condition: Callable[[], object]) -> None:
        """Read updates until a condition is true."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, self.state  # pings keep the read from timing out
            line = next(self._lines)
            if line.startswith(b"data: "):
                self.state |= json.loads(line[6:])
                self.entries += self.state["entries"]

    def wait_for_entry(self, **fields: str) -> dict[str, Any]:
        """Return the first timeline entry with these field values, waiting for it if necessary."""

        def matches() -> list[dict[str, Any]]:
            return [entry for entry in self.entries if entry.items() >= fields.items()]

        self.wait_for(matches)
        return matches()[0]

    def has_link_states(self, states: list[str]) -> bool:
        """Compare the primary-secondary, primary-tertiary and secondary-tertiary links."""
        return [link["state"] for link in self.state["links"]] == states


@pytest.fixture
def page(control: Control) -> Iterator[DashboardClient]:
    """Connect a dashboard client, and wait for its initial state."""
    with closing(open_event_stream(control)) as response:
        assert response.headers["Content-Type"] == "text/event-stream"
        page = DashboardClient(response)
        page.wait_for(lambda: page.state)
        yield page


def test_dashboard_csp_allows_only_its_inline_script_and_style(control: Control) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", control.port, timeout=WAIT_TIMEOUT_S)
    with closing(connection):
        connection.request("GET", "/")
        response = connection.getresponse()
        html = response.read()
    csp = dict(
        rule.split(" ", 1) for rule in response.headers["Content-Security-Policy"].split("; ")
    )
    assert response.status == 200
    assert response.headers.get_content_type() == "text/html"

    for element in ("script", "style"):
        (text,) = re.findall(rf"<{element}>(.*?)</{element}>".encode(), html, re.DOTALL)
        digest = b64encode(sha256(text).digest()).decode()
        assert csp[f"{element}-src"] == f"'sha256-{digest}'"
    assert csp["default-src"] == "'none'"

    urls = set(re.findall(rb"https?://[^'\"\s]+", html))
    assert urls == {b"http://www.w3.org/2000/svg"}  # An XML namespace, which is never fetched.


@pytest.mark.parametrize("path", ["/control/heal", "/control/nodes/primary/kill"])
def test_control_port_accepts_only_same_origin_browser_requests(
    control: Control, path: str
) -> None:
    """Other websites must not be able to control the triad through the developer's browser."""
    own_origin = f"http://127.0.0.1:{control.port}"
    # These origins differ in host, port or scheme, or are opaque ("null").
    for origin in (
        "http://evil.example",
        "http://127.0.0.1:1",
        f"{own_origin}0",
        "null",
        "https" + own_origin[4:],
    ):
        assert request_control(control, "POST", path, Origin=origin)[0] == 403
    assert request_control(control, "POST", path, **{"Sec-Fetch-Site": "same-site"})[0] == 403
    assert (
        request_control(control, "GET", "/control/events", **{"Sec-Fetch-Site": "cross-site"})[0]
        == 403
    )
    assert request_control(control, "GET", "/", Host=f"evil.example:{control.port}")[0] == 403

    headers = {"Origin": own_origin, "Sec-Fetch-Site": "same-origin"}
    assert request_control(control, "POST", "/control/heal", **headers)[0] == 200


@pytest.mark.long(each_python=True)
def test_event_stream_sends_initial_state_then_failover_and_checkout(
    triad: FakeTriad, control: Control, page: DashboardClient
) -> None:
    assert page.state["master"] == "primary"
    assert [node["state"] for node in page.state["nodes"]] == ["master", "standby", "standby"]
    assert page.has_link_states(["connected"] * 3)
    assert {pool["feature"]: pool["total"] for pool in page.state["pools"]} == FEATURES

    request_control(control, "POST", "/control/nodes/primary/kill")
    assert page.wait_for_entry(node="primary", name="killed")["kind"] == "event"

    page.wait_for(lambda: page.state["master"] == "secondary")
    assert page.state["nodes"][0]["state"] == "down"

    holder = Holder(user=HTML_USER_NAME, host="pc7")
    with Client(triad.servername, holder=holder) as client, client.checkout("FIRST"):
        page.wait_for_entry(kind="seat", text=f"OUT: FIRST {HTML_USER_NAME}@pc7")
        page.wait_for(lambda: page.state["pools"][0]["in_use"] == 1)


def test_event_stream_reports_link_states_and_node_faults(
    control: Control, page: DashboardClient
) -> None:
    # Each step has a request, its body, and the expected states of the primary-secondary,
    # primary-tertiary and secondary-tertiary links.
    changes: list[tuple[str, object, list[str]]] = [
        (
            "PUT links/tertiary/primary",
            {"one_way": True},
            ["connected", "cut from tertiary", "connected"],
        ),
        ("DELETE links/tertiary/primary", None, ["connected", "connected", "connected"]),
        ("PUT nodes/secondary/faults/latency", {"latency_s": 0}, ["slow", "connected", "slow"]),
        ("PUT nodes/tertiary/faults/timeout", None, ["slow", "cut", "cut"]),
        ("POST nodes/tertiary/pause", None, ["slow", "down", "down"]),
    ]
    for command, body, links in changes:
        method, path = command.split()
        assert request_control(control, method, f"/control/{path}", body)[0] == 200
        page.wait_for(partial(page.has_link_states, links))
    assert page.state["nodes"][2]["state"] == "frozen"
    assert [fault["name"] for fault in page.state["nodes"][2]["faults"]] == ["timeout"]


def test_reset_removes_earlier_timeline_entries(control: Control, page: DashboardClient) -> None:
    """A dashboard opened after a reset must not show a fault from before it."""
    request_control(control, "PUT", "/control/nodes/tertiary/faults/latency", {"latency_s": 0})
    fault_entry = page.wait_for_entry(node="tertiary", name="latency")
    assert fault_entry["kind"] == "fault"
    assert fault_entry["text"] == "latency_s=0 jitter_s=0"

    request_control(control, "POST", "/control/reset")
    # Wait until the time of the last reset is later than the fault.
    page.wait_for(lambda: page.state["since_ms"] > fault_entry["at_ms"])
    with closing(open_event_stream(control)) as response:
        new_page = DashboardClient(response)
        new_page.wait_for(lambda: new_page.state)

    assert "latency" not in {entry["name"] for entry in new_page.entries}


def test_reset_time_is_streamed_even_without_later_events(
    triad: FakeTriad, page: DashboardClient
) -> None:
    """The dashboard must receive the time of the last reset (``since_ms``) to clear its timeline.

    That update cannot depend on a later event, because there may be none.
    """
    page.wait_for(lambda: page.state)
    # Move the reset time twice, since the first update may coincide with startup events.
    for _ in range(2):
        previous_reset_ms = page.state["since_ms"]
        # Imitate a reset 10 s later, without the events of a real one.
        triad._last_reset_s = max(triad._last_reset_s, now_s()) + 10
        page.wait_for(
            # Require a change of more than 1 s, to rule out clock jitter.
            partial(
                lambda previous_ms: page.state["since_ms"] > previous_ms + 1000, previous_reset_ms
            )
        )


def test_event_streams_are_limited_and_closing_one_frees_slot(control: Control) -> None:
    """Each open dashboard uses a thread, so their number must be limited."""
    with ExitStack() as stack:
        streams = [
            stack.enter_context(closing(open_event_stream(control))) for _ in range(MAX_STREAMS)
        ]
        assert [stream.status for stream in streams] == [200] * MAX_STREAMS
        assert request_control(control, "GET", "/control/events") == (
            503,
            {"status": 503, "detail": "Too many dashboards are open. Close one and try again."},
        )

        streams[0].close()

        def is_accepted() -> bool:
            with closing(open_event_stream(control)) as response:
                return response.status == 200

        wait_for(is_accepted, "another page can be opened")


def test_event_stream_closes_when_unsent_queue_overflows() -> None:
    """A dashboard that stops reading is disconnected, so that its queue cannot grow forever."""
    stream = EventStream()
    for _ in range(MAX_UNSENT_MESSAGES):
        stream.put(b"data")
    # A full queue still delivers. Refill it, and then exceed the limit by one message.
    assert next(iter(stream)) == b"data"
    stream.put(b"data")
    stream.put(b"one too many")
    assert list(stream) == []


def test_closing_control_port_closes_event_streams(triad: FakeTriad) -> None:
    with Control(triad) as control:
        response = open_event_stream(control)
        assert control.wait_for_page(WAIT_TIMEOUT_S)
    with closing(response):
        # Reading reaches EOF, after nothing but blank lines, pings and events.
        assert all(line in {b"\n", b":\n"} or line.startswith(b"data: ") for line in response)


def test_connection_reset_by_browser_prints_no_error(
    control: Control, capfd: pytest.CaptureFixture[str]
) -> None:
    for path in ("/", "/control/journal", "/control/events"):
        with socket.create_connection(("127.0.0.1", control.port)) as browser:
            # With a linger time of zero, closing sends a TCP reset.
            browser.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            browser.sendall(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    assert request_control(control, "GET", "/control")[0] == 200
    assert capfd.readouterr().err == ""


# --- faults and holders ---------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class TooEarlyFault:
    """Refuse ``everything`` for a while.

    Only the first line is shown.
    """

    ready_s: Seconds
    name: str = "too_early"

    def behavior(self) -> Behavior:
        """Change nothing."""
        return Behavior()


def test_fault_list_describes_each_fault_once_with_settings_schema(
    control: Control, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The dashboard builds its forms from this list. An alias must not add a second form."""
    monkeypatch.setitem(FAULTS, "too_early", TooEarlyFault)
    monkeypatch.setitem(FAULTS, "older_name", TooEarlyFault)
    faults = request_control(control, "GET", "/control/faults")[1]["faults"]

    assert len(faults) == len(set(FAULTS.values()))
    assert faults[-1] == {
        "name": "too_early",
        "effect": "Refuse everything for a while.",
        "settings": {"ready_s": {"type": "number"}},
        "required": ["ready_s"],
    }

    settings = {fault["name"]: fault["settings"] for fault in faults}
    assert settings["overloaded"]["status"] == {
        "type": "integer",
        "enum": [503, 429],
        "default": 503,
    }
    assert settings["limit_data"]["after_bytes"] == {"type": "integer", "default": None}
    assert settings["garbage"]["kind"]["type"] == "string"
    assert settings["garbage"]["clients_only"] == {"type": "boolean", "default": False}


def test_triad_wide_fault_can_be_healed_for_one_feature(triad: FakeTriad, control: Control) -> None:
    # The features are "FIRST" and "a/b <i>&".
    for feature in FEATURES:
        status, _ = request_control(control, "PUT", "/control/faults/expire", {"feature": feature})
        assert status == 200
    assert [len(node.faults) for node in triad.nodes] == [2, 2, 2]

    request_control(control, "DELETE", "/control/faults/expire", {"target": "FIRST"})
    expired_features = [
        getattr(fault, "feature", "") for node in triad.nodes for fault in node.faults
    ]
    assert expired_features == ["a/b <i>&"] * 3


@pytest.mark.long(each_python=True)
def test_holder_list_is_paginated_and_filtered_by_feature(
    triad: FakeTriad, control: Control
) -> None:
    _, feature = FEATURES  # "a/b <i>&", which is URL-encoded below.
    with Client(triad.servername) as client, client.checkout("FIRST"):
        leases = [client.checkout(feature) for _ in range(2 * HOLDERS_PER_PAGE + 1)]
        pages = []
        cursor: str | None = ""
        while cursor is not None:
            query = f"feature=a%2Fb+%3Ci%3E%26&after={cursor}"
            pages.append(request_control(control, "GET", f"/control/holders?{query}")[1])
            cursor = pages[-1]["next"]
        lease_ids = sorted(lease.id for lease in leases)

    assert [len(page["holders"]) for page in pages] == [HOLDERS_PER_PAGE, HOLDERS_PER_PAGE, 1]
    assert sorted(holder["id"] for page in pages for holder in page["holders"]) == lease_ids


def test_holder_list_includes_queue_in_arrival_order(triad: FakeTriad, control: Control) -> None:
    triad.fill("FIRST")  # One synthetic holder takes all three seats.
    queued_checkouts = [
        {
            **probing.CHECKOUT_BODY,
            "feature": "FIRST",
            "queue": True,
            "holder": {"user": name, "host": "h"},
        }
        for name in ("ann", HTML_USER_NAME)
    ]
    for number, body in enumerate(queued_checkouts):
        path = f"/v1/checkouts/0f4e8a5e-0c53-4b2d-9a9e-3d5f7c1f2b6{number}"
        assert probing.request_node(triad.primary, "PUT", path, body)[0] == 202

    page = request_control(control, "GET", "/control/holders?feature=FIRST")[1]
    assert [entry["holder"]["user"] for entry in page["queue"]] == ["ann", HTML_USER_NAME]
    assert [entry["count"] for entry in page["holders"]] == [3]


@pytest.mark.parametrize("query", ["", "?feature=NONE", "?feature=FIRST&after=x"])
def test_holder_list_rejects_invalid_feature_or_cursor(control: Control, query: str) -> None:
    assert request_control(control, "GET", f"/control/holders{query}")[0] == 400
