"""Test what the page of a fake triad is made from: the HTML file, the events, the holders.

``tests/system/browser`` opens it in a browser. Specification: docs/reference/fault-injection.md.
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
HOSTILE = '<img src=x onerror="alert(1)">'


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
    """Return the control port; clear the triad afterwards."""
    with Control(triad) as control:
        yield control
    triad.reset()


def open_events(control: Control) -> http.client.HTTPResponse:
    """Open a stream as a page does. The reply owns the connection."""
    connection = http.client.HTTPConnection("127.0.0.1", control.port, timeout=WAIT_TIMEOUT_S)
    connection.request("GET", "/control/events")
    return connection.getresponse()


class Page:
    """What an open page knows: the latest state, and all entries of its timeline."""

    def __init__(self, reply: http.client.HTTPResponse) -> None:
        self._lines = iter(reply)
        self.state: dict[str, Any] = {}
        self.entries: list[dict[str, Any]] = []

    def wait_for(self, is_wanted: Callable[[], object]) -> None:
        """Read updates until a condition is true."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while not is_wanted():
            assert time.monotonic() < deadline, self.state  # pings keep the read from timing out
            line = next(self._lines)
            if line.startswith(b"data: "):
                self.state |= json.loads(line[6:])
                self.entries += self.state["entries"]

    def find(self, **members: str) -> dict[str, Any]:
        """Wait for an entry with these members."""

        def matches() -> list[dict[str, Any]]:
            return [entry for entry in self.entries if entry.items() >= members.items()]

        self.wait_for(matches)
        return matches()[0]

    def has_links(self, states: list[str]) -> bool:
        """Whether these are the states of the links."""
        return [link["state"] for link in self.state["links"]] == states


@pytest.fixture
def page(control: Control) -> Iterator[Page]:
    """Open a page, and wait until it shows the triad."""
    with closing(open_events(control)) as reply:
        assert reply.headers["Content-Type"] == "text/event-stream"
        page = Page(reply)
        page.wait_for(lambda: page.state)
        yield page


def test_the_page_is_one_file_that_may_run_its_own_script_only(control: Control) -> None:
    """Nothing from elsewhere."""
    connection = http.client.HTTPConnection("127.0.0.1", control.port, timeout=WAIT_TIMEOUT_S)
    with closing(connection):
        connection.request("GET", "/")
        reply = connection.getresponse()
        page = reply.read()
    rules = dict(
        rule.split(" ", 1) for rule in reply.headers["Content-Security-Policy"].split("; ")
    )
    assert reply.status == 200
    assert reply.headers.get_content_type() == "text/html"
    for element in ("script", "style"):
        (text,) = re.findall(rf"<{element}>(.*?)</{element}>".encode(), page, re.DOTALL)
        digest = b64encode(sha256(text).digest()).decode()
        assert rules[f"{element}-src"] == f"'sha256-{digest}'"
    assert rules["default-src"] == "'none'"
    addresses = set(re.findall(rb"https?://[^'\"\s]+", page))
    assert addresses == {b"http://www.w3.org/2000/svg"}  # a name, which is not loaded


@pytest.mark.parametrize("path", ["/control/heal", "/control/nodes/primary/kill"])
def test_only_the_own_page_may_send_commands(control: Control, path: str) -> None:
    """Requests of its own origin only, also on this machine."""
    own = f"http://127.0.0.1:{control.port}"
    for origin in (
        "http://evil.example",
        "http://127.0.0.1:1",
        f"{own}0",
        "null",
        "https" + own[4:],
    ):
        assert request_control(control, "POST", path, Origin=origin)[0] == 403
    assert request_control(control, "POST", path, **{"Sec-Fetch-Site": "same-site"})[0] == 403
    assert (
        request_control(control, "GET", "/control/events", **{"Sec-Fetch-Site": "cross-site"})[0]
        == 403
    )
    assert request_control(control, "GET", "/", Host=f"evil.example:{control.port}")[0] == 403
    headers = {"Origin": own, "Sec-Fetch-Site": "same-origin"}
    assert request_control(control, "POST", "/control/heal", **headers)[0] == 200


def test_a_page_is_told_the_whole_state_and_then_what_changes(
    triad: FakeTriad, control: Control, page: Page
) -> None:
    """A failover, from the command to the new master."""
    assert page.state["master"] == "primary"
    assert [node["state"] for node in page.state["nodes"]] == ["master", "standby", "standby"]
    assert page.has_links(["connected"] * 3)
    assert {pool["feature"]: pool["total"] for pool in page.state["pools"]} == FEATURES
    request_control(control, "POST", "/control/nodes/primary/kill")
    assert page.find(node="primary", name="killed")["kind"] == "event"
    page.wait_for(lambda: page.state["master"] == "secondary")
    assert page.state["nodes"][0]["state"] == "down"
    holder = Holder(user=HOSTILE, host="pc7")
    with Client(triad.servername, holder=holder) as client, client.checkout("FIRST"):
        page.find(kind="seat", text=f"OUT: FIRST {HOSTILE}@pc7")
        page.wait_for(lambda: page.state["pools"][0]["in_use"] == 1)


def test_links_and_faults_are_reported(control: Control, page: Page) -> None:
    """Each kind of link: messages pass, are late, are lost one way, or both ways."""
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
        page.wait_for(partial(page.has_links, links))
    assert page.state["nodes"][2]["state"] == "frozen"
    assert [fault["name"] for fault in page.state["nodes"][2]["faults"]] == ["timeout"]


def test_after_a_reset_the_earlier_entries_are_gone(control: Control, page: Page) -> None:
    """As in the journal."""
    request_control(control, "PUT", "/control/nodes/tertiary/faults/latency", {"latency_s": 0})
    entry = page.find(node="tertiary", name="latency")
    assert entry["kind"] == "fault"
    assert entry["text"] == "latency_s=0 jitter_s=0"
    request_control(control, "POST", "/control/reset")
    page.wait_for(lambda: page.state["since_ms"] > entry["at_ms"])
    with closing(open_events(control)) as reply:
        later = Page(reply)
        later.wait_for(lambda: later.state)
    assert "latency" not in {each["name"] for each in later.entries}


def test_a_reset_is_sent_although_nothing_happens_after_it(triad: FakeTriad, page: Page) -> None:
    """The page may get the new election before ``reset`` has returned."""
    page.wait_for(lambda: page.state)
    # Twice: the first may be sent with the last events of the start.
    for _ in range(2):
        sent_ms = page.state["since_ms"]
        triad._last_reset_s = max(triad._last_reset_s, now_s()) + 10
        page.wait_for(partial(lambda old: page.state["since_ms"] > old + 1000, sent_ms))


def test_few_pages_can_be_open_and_a_closed_one_makes_room(control: Control) -> None:
    """Streams are bounded: each has a thread."""
    with ExitStack() as stack:
        pages = [stack.enter_context(closing(open_events(control))) for _ in range(MAX_STREAMS)]
        assert [page.status for page in pages] == [200] * MAX_STREAMS
        assert request_control(control, "GET", "/control/events") == (
            503,
            {"status": 503, "detail": "Too many dashboards are open. Close one and try again."},
        )
        pages[0].close()

        def is_accepted() -> bool:
            with closing(open_events(control)) as reply:
                return reply.status == 200

        wait_for(is_accepted, "another page can be opened")


def test_a_page_that_does_not_read_is_dropped() -> None:
    """The queue of a stream is bounded, and its thread ends."""
    stream = EventStream()
    for _ in range(MAX_UNSENT_MESSAGES):
        stream.put(b"data")
    assert next(iter(stream)) == b"data"
    stream.put(b"data")
    stream.put(b"one too many")
    assert list(stream) == []


def test_the_end_of_the_control_port_ends_the_streams(triad: FakeTriad) -> None:
    """No thread waits for a page."""
    with Control(triad) as control:
        reply = open_events(control)
        assert control.wait_for_page(WAIT_TIMEOUT_S)
    with closing(reply):
        assert all(line in {b"\n", b":\n"} or line.startswith(b"data: ") for line in reply)


def test_a_browser_that_leaves_in_the_middle_is_no_error(
    control: Control, capfd: pytest.CaptureFixture[str]
) -> None:
    """People close pages at any time."""
    for path in ("/", "/control/journal", "/control/events"):
        with socket.create_connection(("127.0.0.1", control.port)) as page:
            page.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            page.sendall(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    assert request_control(control, "GET", "/control")[0] == 200
    assert capfd.readouterr().err == ""


# --- faults and holders ---------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class TooEarly:
    """Refuse ``everything`` for a while.

    Only the first line is shown.
    """

    ready_s: Seconds
    name: str = "too_early"

    def behavior(self) -> Behavior:
        """Change nothing."""
        return Behavior()


def test_a_new_fault_of_the_catalog_has_a_form(
    control: Control, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Buttons for every fault, each once."""
    monkeypatch.setitem(FAULTS, "too_early", TooEarly)
    monkeypatch.setitem(FAULTS, "older_name", TooEarly)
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


def test_a_fault_is_played_at_all_nodes_and_healed_for_one_feature(
    triad: FakeTriad, control: Control
) -> None:
    """The buttons of a pool."""
    for feature in FEATURES:
        assert (
            request_control(control, "PUT", "/control/faults/expire", {"feature": feature})[0]
            == 200
        )
    assert [len(node.faults) for node in triad.nodes] == [2, 2, 2]
    request_control(control, "DELETE", "/control/faults/expire", {"target": "FIRST"})
    left = [getattr(fault, "feature", "") for node in triad.nodes for fault in node.faults]
    assert left == ["a/b <i>&"] * 3


def test_holders_come_in_pages(triad: FakeTriad, control: Control) -> None:
    """Each holder once, and those of one feature only."""
    _, feature = FEATURES
    with Client(triad.servername) as client, client.checkout("FIRST"):
        leases = [client.checkout(feature) for _ in range(2 * HOLDERS_PER_PAGE + 1)]
        pages = []
        after: str | None = ""
        while after is not None:
            query = f"feature=a%2Fb+%3Ci%3E%26&after={after}"
            pages.append(request_control(control, "GET", f"/control/holders?{query}")[1])
            after = pages[-1]["next"]
        held = sorted(lease.id for lease in leases)
    assert [len(page["holders"]) for page in pages] == [HOLDERS_PER_PAGE, HOLDERS_PER_PAGE, 1]
    assert sorted(holder["id"] for page in pages for holder in page["holders"]) == held


def test_the_queue_of_a_full_pool_is_reported(triad: FakeTriad, control: Control) -> None:
    """First come, first served."""
    triad.fill("FIRST")
    waiting = [
        {
            **probing.CHECKOUT_BODY,
            "feature": "FIRST",
            "queue": True,
            "holder": {"user": name, "host": "h"},
        }
        for name in ("ann", HOSTILE)
    ]
    for number, body in enumerate(waiting):
        path = f"/v1/checkouts/0f4e8a5e-0c53-4b2d-9a9e-3d5f7c1f2b6{number}"
        assert probing.request_node(triad.primary, "PUT", path, body)[0] == 202
    page = request_control(control, "GET", "/control/holders?feature=FIRST")[1]
    assert [entry["holder"]["user"] for entry in page["queue"]] == ["ann", HOSTILE]
    assert [entry["count"] for entry in page["holders"]] == [3]


@pytest.mark.parametrize("query", ["", "?feature=NONE", "?feature=FIRST&after=x"])
def test_an_unknown_pool_or_place_is_refused(control: Control, query: str) -> None:
    assert request_control(control, "GET", f"/control/holders{query}")[0] == 400
