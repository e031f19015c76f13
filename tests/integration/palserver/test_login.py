"""The console's password, login restrictions and sessions. A successful login returns 303."""

import http.client
import json
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlencode

import pytest
import trustme
from starlette.requests import Request

from palserver import clock
from palserver.console.login import LOCAL_CLIENT, LoginThrottle, is_local_request
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.console import (
    PASSWORD,
    ConsoleClient,
    hidden_fields,
    page_text,
    set_password,
)
from tests.support.processes.servers import HOST

pytestmark = pytest.mark.real

PROTECTED_PAGES = ("events", "usage", "usage.csv", "free", "reread")


@pytest.mark.long(each_python=True)
def test_login_is_possible_only_after_valid_password_is_set(server):
    """The console has no default password. Follow its setup through to the first login."""
    visitor = ConsoleClient(server.start())
    assert "No password is set" in visitor.get_text("/console/login")
    assert [visitor.log_in(guess).status for guess in ("", "admin")] == [401, 401]
    # Protected pages redirect to the login page, and actions are unauthorized.
    assert {visitor.get(f"/console/{name}").status for name in PROTECTED_PAGES} == {303}
    assert {visitor.post(f"/console/{name}").status for name in ("free", "reread")} == {401}

    # Empty, short and wrongly encoded passwords cannot be set.
    for line in ("", "\n", "short\n", b"Gr\xfc\xdfe aus K\xf6ln\n", PASSWORD.encode("utf-16-le")):
        assert set_password(server, line).returncode == 2

    # A byte order mark, trailing whitespace and the Unicode normalization form are ignored.
    assert set_password(server, f"\ufeff{PASSWORD} \r\nmore").returncode == 0
    assert visitor.log_in("wrong").status == 401

    # A login sets the session cookie, and redirects to the requested page.
    response = visitor.log_in(PASSWORD.replace("ö", "o\u0308"), next="/console/events?user=ann")
    assert response.status == 303
    assert response.headers["location"] == "/console/events?user=ann"
    assert "HttpOnly" in response.headers["set-cookie"]
    assert "SameSite=lax" in response.headers["set-cookie"]
    assert {visitor.get(f"/console/{name}").status for name in PROTECTED_PAGES} == {200}

    # The login page is not an open redirect.
    assert visitor.get("/console/login", next="//example.org").headers["location"] == "/"

    # The password file, the events and the debug log do not contain the plain password.
    stored = b"".join(path.read_bytes() for path in server.state_dir.glob("[ped]*"))
    assert b"battery" not in stored  # A word of PASSWORD.
    assert json.loads((server.state_dir / "password.json").read_text())["version"] == 1


@pytest.mark.long(each_python=True)
def test_logout_expiry_and_password_change_invalidate_session(server, admin):
    server.start(clock_offset_s=0)
    admin.log_in()
    client_with_same_cookie = ConsoleClient(server, **admin.headers)

    # A tampered cookie is never valid.
    assert not ConsoleClient(server, Cookie=admin.headers["Cookie"][:-6] + "AAAAAA").is_logged_in
    assert admin.post("/console/logout", **hidden_fields(admin.get())).status == 303
    assert not client_with_same_cookie.is_logged_in

    # A session also ends after 12 hours, or when the password is set again or removed.
    for invalidate_session in (
        lambda: server.exec_python("clock_offset_s += 13 * 3600"),
        lambda: set_password(server, fast_hash=True),
        lambda: server.run_command("password", "--remove"),
    ):
        admin.log_in()
        assert admin.is_logged_in
        invalidate_session()
        assert not admin.is_logged_in
    # The password has been removed, so nobody can log in.
    assert admin.log_in().status == 401


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("content", ["", "[]", '{"version": 2}'])
def test_corrupt_password_file_blocks_login_until_password_is_reset(server, admin, content):
    (server.state_dir / "password.json").write_text(content)
    server.start()
    response = admin.log_in()
    assert response.status == 401
    assert "Cannot read password.json" in page_text(response)
    set_password(server, fast_hash=True)
    assert admin.log_in().status == 303


@pytest.mark.long(each_python=True)
def test_login_without_tls_is_allowed_only_from_local_machine(server, admin):
    server.start("--alias", "lic.example", "--trusted-proxy", HOST)
    assert admin.log_in().status == 303
    # Each header reveals a remote or proxied visitor, whose valid cookie is ignored too.
    for headers in (
        {"Host": "lic.example"},
        {"Host": "192.0.2.1"},
        {"X-Forwarded-For": "127.0.0.1"},
        {"X-Forwarded-Proto": "http"},
        {"Forwarded": "for=192.0.2.7"},
        {"X-Real-IP": "192.0.2.7"},
        {"Via": "1.1 proxy"},
    ):
        visitor = ConsoleClient(server, **admin.headers, **headers)
        assert visitor.is_logged_in is False, headers
        assert visitor.log_in().status == 403, headers
        assert 'name="password"' not in visitor.get("/console/login").body
    # IPv6 loopback is local too, and a trusted proxy may report that a visitor uses HTTPS.
    assert ConsoleClient(server, Host=f"[::1]:{server.port}").log_in().status == 303

    proxied = ConsoleClient(server, Host="lic.example", X_Forwarded_Proto="https").log_in()
    assert "Secure" in proxied.headers["set-cookie"]


@pytest.mark.parametrize(
    "address, is_local",
    [("127.0.0.1", True), ("::1", True), ("192.0.2.7", False), ("::ffff:192.0.2.7", False)],
)
def test_is_local_request_checks_peer_address_despite_localhost_header(address, is_local):
    scope = {"type": "http", "client": (address, 50000), "headers": [(b"host", b"localhost")]}
    assert is_local_request(Request(scope)) == is_local


@pytest.mark.usefixtures("admin")
def test_remote_login_works_over_tls_but_not_with_spoofed_proto_header(server, tmp_path):
    """A remote login requires HTTPS, so that the password is never sent in plain text."""
    # X-Forwarded-Proto is ignored, because no proxy is trusted.
    assert ConsoleClient(server.start(), X_Forwarded_Proto="https").log_in().status == 403
    server.kill()

    # Restart with real TLS. The Host header makes the visitor count as remote.
    authority = trustme.CA()
    context = ssl.create_default_context()
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    authority.configure_trust(context)
    server.start("--tls-cert", tmp_path / "tls.pem", "--alias", "lic.example")
    connection = http.client.HTTPSConnection(
        HOST, server.port, timeout=WAIT_TIMEOUT_S, context=context
    )
    with closing(connection):
        form = urlencode({"password": PASSWORD})
        connection.request("POST", "/console/login", form, {"Host": "lic.example"})
        cookie = connection.getresponse().getheader("set-cookie")
    assert cookie.startswith("__Host-")
    assert "Secure" in cookie


def test_console_rejects_cross_site_requests_and_invalid_csrf_tokens(server, admin):
    """Another website must not be able to act through a logged-in administrator's browser.

    The target is the form that releases ann's seat. Only the last, same-origin request may succeed.
    """
    checkout_id = server.start().checkout().body["id"]
    admin.log_in()
    form = hidden_fields(admin.get("/console/free", feature="F", user="ann", host="pc7"))

    # Requests from other origins fail even with a valid token.
    for headers in (
        {"Origin": "https://example.org"},
        {"Origin": "null"},
        {"Origin": f"http://{HOST}:1"},
        {"Sec-Fetch-Site": "same-site"},
    ):
        assert admin.post("/console/free", headers, **form).status == 403
        assert admin.post("/console/login", headers, password=PASSWORD).status == 403

    response = admin.post("/console/free", {"Sec-Fetch-Site": "cross-site"}, **form)
    assert "Open the console directly" in response.body

    # So do requests with a wrong, missing, empty or truncated token.
    assert admin.post("/console/free", **form | {"token": "é"}).status == 403

    without_token = {name: value for name, value in form.items() if name != "token"}
    for path in ("/console/free", "/console/reread", "/console/logout"):
        for token in ({}, {"token": ""}, {"token": form["token"][:-1]}):
            assert admin.post(path, **without_token, **token).status == 403

    # An oversized form is rejected too. Nothing so far has released the seat.
    assert admin.post("/console/login", password="x" * 20_000).status == 413
    assert server.renews(checkout_id)

    # DNS rebinding fails, even with Sec-Palclient, which lets API clients use any host name.
    rebinding_response = ConsoleClient(server, Host="example.org", Sec_Palclient="1").get()
    assert rebinding_response.status == 403
    assert "ann" not in rebinding_response.body

    same_origin_headers = {
        "Origin": f"http://{HOST}:{server.port}",
        "Sec-Fetch-Site": "same-origin",
    }
    assert admin.post("/console/free", same_origin_headers, **form).status == 200


@pytest.mark.long(each_python=True)
def test_concurrent_wrong_passwords_trigger_lockout_after_five_attempts(server, admin):
    server.start()
    with ThreadPoolExecutor(8) as pool:
        statuses = sorted(
            pool.map(lambda n: ConsoleClient(server).log_in(f"no {n}").status, range(8))
        )
    assert statuses == [401] * 5 + [429] * 3

    response = admin.log_in()
    assert response.status == 429
    assert int(response.headers["retry-after"]) > 0

    # Resetting the password lifts the lockout.
    set_password(server, fast_hash=True)
    assert admin.log_in().status == 303
    assert admin.get_text("/console/events").count("The password was wrong.") == 5


def test_lockout_doubles_up_to_15_minutes(monkeypatch):
    now = [0.0]
    throttle = LoginThrottle()
    waits = []
    monkeypatch.setattr(clock, "elapsed_s", lambda: now[0])
    # try_attempt() returns the seconds to wait, or 0 if allowed. Wait out each lockout.
    for _ in range(22):
        waits.append(throttle.try_attempt("192.0.2.7"))
        now[0] += waits[-1]
    assert list(filter(None, waits)) == [15, 30, 60, 120, 240, 480, 900, 900, 900]


def test_global_login_limit_exempts_local_client():
    """Remote addresses share 30 attempts per minute, but cannot lock out a local login."""
    throttle = LoginThrottle()
    # try_attempt() returns the seconds to wait, or 0 if the attempt is allowed.
    assert sum(not throttle.try_attempt(f"2001:db8::{n}") for n in range(100)) == 30
    assert throttle.try_attempt(LOCAL_CLIENT) == 0


def test_session_cookie_name_depends_on_port_in_url(server):
    """Browsers share cookies across ports, so two SSH tunnels would overwrite each other's."""
    set_password(server, fast_hash=True)
    server.start()
    clients = [ConsoleClient(server, Host=f"localhost:{port}") for port in (27001, 27002)]
    for client in clients:
        client.log_in()
    cookie_jar = dict(client.headers["Cookie"].split("=", 1) for client in clients)
    assert len(cookie_jar) == 2

    for client in clients:
        client.headers["Cookie"] = "; ".join(map("=".join, cookie_jar.items()))
    assert [client.is_logged_in for client in clients] == [True, True]


@pytest.mark.long(each_python=True)
def test_lockout_of_one_address_does_not_affect_others(server, admin):
    server.start("--alias", "lic.example", "--trusted-proxy", HOST)
    proxy_headers = {"Host": "lic.example", "X_Forwarded_Proto": "https"}
    guesser, other_visitor = (
        ConsoleClient(server, X_Forwarded_For=f"192.0.2.{n}", **proxy_headers) for n in (7, 8)
    )
    assert [guesser.log_in("wrong").status for _ in range(6)] == [401] * 5 + [429]
    assert [other_visitor.log_in().status, admin.log_in().status] == [303, 303]


def test_console_rejects_non_browser_request_and_wrong_method(server):
    assert server.start().request("GET", "/").problem == "bad-request"
    response = ConsoleClient(server).get("/console/logout")
    assert response.status == 405
    assert response.headers["allow"] == "POST"
