"""The console's routing, its protection against other sites, and logins and logouts."""

import asyncio
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from palserver.config.settings import SettingsOrigin
from palserver.console.app import MAX_FORM_BYTES, SECURITY_HEADERS, ConsoleApp, is_console_request
from palserver.console.login import ATTEMPTS_BEFORE_LOCKOUT
from palserver.state_dir.password import PASSWORD_FILE
from tests.support.fips import refuse_scrypt
from tests.support.processes.console import hidden_fields


def test_logout_leaves_other_session_logged_in(admin, make_browser):
    other_admin = make_browser()
    other_admin.log_in()

    admin.post("/console/logout", **hidden_fields(admin.get()))

    assert not admin.is_logged_in
    assert other_admin.is_logged_in


def test_successful_login_resets_failed_attempts(make_browser):
    browser = make_browser()
    for _ in range(2):
        for _ in range(ATTEMPTS_BEFORE_LOCKOUT - 1):
            assert browser.log_in("wrong").status == 401
        assert browser.log_in().status == 303


def test_lockout_survives_successful_login_from_other_address(make_browser):
    locked_out = make_browser("192.0.2.7")
    for _ in range(ATTEMPTS_BEFORE_LOCKOUT):
        locked_out.log_in("wrong")

    assert make_browser("192.0.2.8").log_in().status == 303
    assert locked_out.log_in().status == 429
    assert int(locked_out.log_in().headers["retry-after"]) > 0


@pytest.mark.parametrize(
    "method, path, accept, is_console",
    [
        ("GET", "/", b"Text/HTML, */*", True),
        ("GET", "/", b"*/*", False),
        ("POST", "/", b"text/html", False),
        ("POST", "/console", b"*/*", True),
        ("GET", "/consoles", b"text/html", False),
    ],
)
def test_console_handles_its_own_paths_and_browser_visits_to_root(method, path, accept, is_console):
    scope = {"method": method, "path": path, "headers": [(b"accept", accept)]}
    assert is_console_request(scope) == is_console


def test_invalid_request_gets_matching_status_and_security_headers(make_browser):
    browser = make_browser()
    responses = [
        browser.get("/console/logout"),
        browser.get("/console/none"),
        browser.log_in("x" * (MAX_FORM_BYTES - len("password="))),
        browser.log_in("x" * MAX_FORM_BYTES),
    ]
    assert [response.status for response in responses] == [405, 404, 401, 413]
    assert responses[0].headers["allow"] == "POST"
    assert all(SECURITY_HEADERS.items() <= response.headers.items() for response in responses)


def test_form_abandoned_by_client_gets_no_response():
    scope = {"type": "http", "method": "POST", "headers": [], "query_string": b""}
    send = AsyncMock()
    asyncio.run(
        ConsoleApp(Mock(), None)(scope, AsyncMock(return_value={"type": "http.disconnect"}), send)
    )
    assert not send.called


def test_form_needs_session_token_and_same_origin(admin, make_browser):
    form = hidden_fields(admin.get())
    assert make_browser().post("/console/logout", **form).status == 401
    assert admin.post("/console/logout", token=form["token"][:-1]).status == 403
    assert admin.post("/console/logout", {"Origin": "https://wiki"}, **form).status == 403
    assert admin.post("/console/logout", {"Sec-Fetch-Site": "same-site"}, **form).status == 403
    # A link from another site still works.
    assert make_browser(**admin.headers, Sec_Fetch_Site="cross-site").is_logged_in

    response = admin.post("/console/logout", {"Sec-Fetch-Site": "same-origin"}, **form)
    assert response.status == 303
    assert "Max-Age=0" in response.headers["set-cookie"]


def test_unknown_host_is_refused_with_advice_that_fits_settings(server, make_browser):
    def read_advice(host):
        response = make_browser(Host=host, Sec_Palclient="1").get()
        assert response.status == 403
        return response.body

    assert "--alias lic.example." in read_advice("lic.example:27000")
    assert "--alias NAME" in read_advice("two words")
    node = server.node
    node.settings = replace(node.settings, config=Path("site.ini"))
    assert "alias = lic.example to site.ini" in read_advice("lic.example")
    node.settings = replace(node.settings, origin=SettingsOrigin({"alias"}, (), None))
    assert "--alias lic.example" in read_advice("lic.example")


def test_login_returns_to_requested_page_but_never_to_other_site(make_browser):
    browser = make_browser()
    redirect = browser.get("/console/events", user="ann")
    assert redirect.status == 303
    form = hidden_fields(browser.get(redirect.headers["location"]))
    assert browser.log_in(**form).headers["location"] == "/console/events?user=ann"
    assert browser.get("/console/login", next="//web.example").headers["location"] == "/"


def test_plain_http_allows_login_and_session_only_from_local_machine(make_browser):
    local = make_browser("127.0.0.1", "http")
    assert "Secure" not in local.log_in().headers["set-cookie"]
    assert local.is_logged_in

    remote = make_browser("192.0.2.7", "http", **local.headers)
    assert not remote.is_logged_in
    assert remote.log_in().status == 403
    assert "localhost:27000" in remote.get_text("/console/login")


def test_login_page_sends_visitor_of_container_to_tls(make_browser):
    """The engine forwards a connection to ``localhost`` from its gateway, so it is not local."""
    text = make_browser("172.18.0.1", "http").get_text("/console/login")
    assert "A server in a container always needs TLS." in text
    assert "If the server is not in a container, you can instead open http://localhost:" in text


def test_session_cookie_is_protected_and_specific_to_port(make_browser):
    hosts = "localhost", "192.0.2.9", "localhost:27001"
    cookies = [make_browser(Host=host).log_in().headers["set-cookie"] for host in hosts]
    names = [cookie.partition("=")[0] for cookie in cookies]
    assert names[0] == names[1] != names[2]
    assert names[0].startswith("__Host-")
    assert set(cookies[0].split("; ")[1:]) == {"HttpOnly", "Path=/", "SameSite=lax", "Secure"}


def test_loopback_addresses_share_one_lockout(make_browser):
    for number in range(ATTEMPTS_BEFORE_LOCKOUT):
        make_browser(f"127.0.0.{number + 2}").log_in("wrong")
    assert make_browser("127.0.0.1").log_in().status == 429


def test_unreadable_password_file_is_explained_and_causes_no_lockout(server, make_browser):
    (server.settings.state_dir / PASSWORD_FILE).write_text("[]")
    browser = make_browser()
    assert {browser.log_in().status for _ in range(ATTEMPTS_BEFORE_LOCKOUT + 1)} == {401}
    page = browser.get_text("/console/login")
    assert PASSWORD_FILE in page
    assert "palserver password" in page


def test_login_attempts_are_audited_with_address_and_result(admin, make_browser):
    make_browser("192.0.2.7").log_in("guess")
    _, failure, success = admin.get_text("/console/events").split(" login console ")
    assert failure.startswith("192.0.2.7")
    assert "wrong" in failure
    assert "wrong" not in success


def test_login_in_fips_mode_shows_cause(make_browser, monkeypatch):
    refuse_scrypt(monkeypatch)
    browser = make_browser()
    response = browser.log_in()
    assert response.status == 409
    assert "FIPS mode" in response.body
    assert not browser.is_logged_in
