"""Visitors take turns at the costly pages and the metrics."""

import asyncio
from unittest.mock import Mock

import pytest
from starlette.responses import Response

from palserver.console.visitor_queue import MAX_PARALLEL_PER_VISITOR
from palserver.web import app
from tests.support.virtual_time import virtual_loop

__all__ = ["virtual_loop"]

HANDLERS = (
    "overview.OverviewPage.show",
    "actions.preview_reread",
    "reports.show_events",
    "reports.show_usage",
    "reports.send_csv",
)
SERIAL_PATHS = "/console", "/metrics", "/console/reread"
PARALLEL_PATHS = "/console/events", "/console/usage", "/console/usage.csv"
PROXY = "192.0.2.1"


class SlowSite:
    """The real routes, where each page takes one second, and a cookie is a valid session."""

    def __init__(self, loop, monkeypatch):
        self._loop = loop
        self.render_count = 0
        for name in HANDLERS:
            monkeypatch.setattr(f"palserver.console.{name}", lambda *_: self._render(Response()))
        monkeypatch.setattr(app, "run_in_background", lambda *_: self._render(b""))
        monkeypatch.setattr(app, "MetricsSnapshot", Mock())
        monkeypatch.setattr(app, "with_fair_scheduling", lambda inner, *_: inner)
        for name, replacement in {
            "_cookie_name": lambda *_: "session",
            "read_password_or_default": Mock(),
            "SessionManager.read_token": lambda _self, cookie, _password: cookie,
        }.items():
            monkeypatch.setattr(f"palserver.console.app.{name}", replacement)
        self._app = app.create_app(Mock(), Mock(), None)

    async def _render(self, result):
        self.render_count += 1
        return await asyncio.sleep(1, result)

    def start(self, path, address=PROXY, session="", patience_s=100):
        """Start a request, and return a task for its duration in whole seconds."""
        started_at = self._loop.time()
        scope = {"type": "http", "method": "GET", "scheme": "https", "query_string": b""}
        headers = [(b"cookie", f"session={session}".encode())]
        scope |= {"path": path, "client": (address, 50_000), "headers": headers}
        closed = asyncio.Event()
        self._loop.call_later(patience_s, closed.set)

        async def receive():
            await closed.wait()
            return {"type": "http.disconnect"}

        async def request():
            await self._app(scope, receive, asyncio.Queue().put)
            return round(self._loop.time() - started_at)

        return self._loop.create_task(request())

    def load(self, path, **visitor):
        """Return how many seconds a page takes."""
        return self._loop.run(self.start(path, **visitor))


@pytest.fixture
def site(virtual_loop, monkeypatch):
    return SlowSite(virtual_loop, monkeypatch)


@pytest.mark.parametrize("path", ["/console", "/metrics"])
def test_backlog_delays_other_address_by_one_page(site, path):
    for _ in range(20):
        site.start(path)
    assert site.load(path, address="192.0.2.2") == 2


@pytest.mark.parametrize("path, session", [("/console", ""), ("/console/reread", "script")])
def test_administrator_behind_same_proxy_has_own_turn(site, path, session):
    for _ in range(20):
        site.start(path, session=session)
    assert site.load(path, session="ann") == 2


def test_visitors_behind_one_proxy_are_all_served_in_order(site, virtual_loop):
    requests = [site.start("/console") for _ in range(20)]
    assert [virtual_loop.run(request) for request in requests] == list(range(1, 21))


@pytest.mark.parametrize("path", PARALLEL_PATHS)
def test_reports_are_limited_per_visitor_and_hold_up_no_other_page(site, virtual_loop, path):
    for _ in range(20):
        site.start(path, session="bob")
    virtual_loop.advance(0.1)
    assert site.render_count == MAX_PARALLEL_PER_VISITOR
    assert site.load(path, session="ann") == 1
    assert site.load("/console", session="bob") == 1


@pytest.mark.parametrize("path", SERIAL_PATHS)
def test_page_is_not_rendered_for_closed_connections(site, path):
    for number in range(20):
        site.start(path, f"192.0.2.{number}", f"user{number}", patience_s=0.5)
    site.load(path, session="ann")
    assert site.render_count == 2


def test_abandoned_requests_do_not_use_up_turns(site):
    for _ in range(20):
        site.start("/console", "192.0.2.2")
        site.start("/console", patience_s=0.5)
    assert site.load("/console") == 3
